//! Command-line parsing and its errors.

use std::time::Duration;

use kv_server::cli::{DemoOptions, Invocation, LOOPBACK, RunOptions, ServeOptions, parse};
use paxos::Consistency;
use paxos::quic::Carrier;
use resp_server::access::AccessOptions;

use crate::support::client::Answer;
use crate::support::cluster::Cluster;

fn parsed(line: &str) -> Result<Invocation, String> {
    parse(line.split_whitespace().map(str::to_owned))
}

fn printed(line: &str) -> String {
    match parsed(line) {
        Ok(Invocation::Print(text)) => text,
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn help_and_version_work_in_any_position() {
    for line in ["--help", "-h", "help", "--data x help"] {
        assert!(printed(line).contains("Usage: kv [OPTIONS]"), "{line}");
    }
    for line in ["serve --help", "serve x -h", "serve help", "help serve", "serve --threads 1 help"]
    {
        assert!(printed(line).contains("Usage: kv serve"), "{line}");
    }
    for line in ["--version", "-V", "serve x --version"] {
        assert_eq!(printed(line), concat!("kv ", env!("CARGO_PKG_VERSION")), "{line}");
    }
}

#[test]
fn parses_demo_options() {
    let defaults = DemoOptions {
        data: "kv-data".into(),
        base_port: None,
        run: RunOptions {
            reads: Consistency::Linearizable,
            snapshot_mib: 64,
            access: AccessOptions::default(),
        },
        transport: vec![Carrier::default()],
    };
    assert_eq!(parsed(""), Ok(Invocation::Demo(defaults.clone())));
    let reads = Consistency::Stale { lag_max: Duration::from_millis(40) };
    let run = RunOptions { reads, snapshot_mib: 2, access: AccessOptions::default() };
    let given = DemoOptions { data: "x".into(), base_port: Some(8000), run, ..defaults.clone() };
    assert_eq!(
        parsed("--data=x --base-port 8000 --reads stale:40 --snapshot-mib 2"),
        Ok(Invocation::Demo(given))
    );
    let in_memory = DemoOptions { data: "init".into(), transport: Vec::new(), ..defaults };
    assert_eq!(parsed("--data init --transport memory"), Ok(Invocation::Demo(in_memory)));
}

#[test]
fn parses_init_and_adopt_options() {
    let check = |line: &str, hosts: &[&str], lease, from| {
        let Ok(Invocation::Init(init)) = parsed(line) else { panic!("{line}") };
        assert_eq!(init.hosts(), hosts, "{line}");
        let rest = (init.dir, init.base_port, init.lease, init.from);
        assert_eq!(rest, ("x".into(), 7000, lease, from), "{line}");
    };
    check("init x --replicas 5", &[LOOPBACK; 5], None, None);
    check("--replicas 1 --replicas=5 init x", &[LOOPBACK; 5], None, None);
    let lease = Some(Duration::from_millis(400));
    check("init x --replicas 3 --lease 400", &[LOOPBACK; 3], lease, None);
    check("init x --replicas 1 --from b", &[LOOPBACK], None, Some("b".into()));
    check("init x --replicas 1 --from -b", &[LOOPBACK], None, Some("-b".into()));
    check("init x --hosts one,[::1],10.0.0.3", &["one", "[::1]", "10.0.0.3"], None, None);
    assert_eq!(parsed("adopt x/1"), Ok(Invocation::Adopt { dir: "x/1".into() }));
}

#[test]
fn parses_serve_options() {
    let check = |options: &str, change: fn(&mut ServeOptions)| {
        let mut expected = ServeOptions {
            dir: "x/1".into(),
            run: RunOptions {
                reads: Consistency::Linearizable,
                snapshot_mib: 64,
                access: AccessOptions::default(),
            },
            snapshot_rate: 64,
            transport: vec![Carrier::Quic],
            admin: None,
            trace_out: None,
            threads: None,
        };
        change(&mut expected);
        assert_eq!(parsed(&format!("serve x/1 {options}")), Ok(Invocation::Serve(expected)));
    };
    check("", |_| ());
    check("--snapshot-mib 3 --transport tcp,quic,tcp-plain --snapshot-rate 5", |serve| {
        serve.run.snapshot_mib = 3;
        serve.snapshot_rate = 5;
        serve.transport = vec![Carrier::Tcp, Carrier::Quic, Carrier::TcpPlain];
    });
    check("--admin s", |serve| serve.admin = Some("s".into()));
    check("--threads 4", |serve| serve.threads = Some(4));
    check("--trace-out t", |serve| serve.trace_out = Some("t".into()));
    check("--reads linearizable", |_| ());
    check("--reads stale:40", |serve| {
        serve.run.reads = Consistency::Stale { lag_max: Duration::from_millis(40) };
    });
    check("--reads quorum", |serve| serve.run.reads = Consistency::Quorum);
}

#[test]
fn threads_option_sets_the_worker_count() {
    let mut cluster = Cluster::laid_out(3);
    for id in cluster.ids() {
        cluster.start_with(id, &["--threads", &id.to_string()]);
    }
    let leader = cluster.leader();
    assert_eq!(cluster.client(leader).say("SET a b").unwrap(), Answer::ok());
    cluster.wait_until_equal();
    for id in cluster.ids() {
        assert_eq!(cluster.info_of("server", id, "threads"), Some(id.to_string()));
    }
}

#[test]
fn each_usage_error_is_one_line_that_names_the_argument() {
    let mistakes = [
        ("--frobnicate", "unexpected argument '--frobnicate'"),
        ("frobnicate", "'frobnicate'"),
        ("--data", "a value is required for '--data <DIR>'"),
        ("--base-port x", "invalid value 'x' for '--base-port <P>'"),
        ("--base-port 65427", "'--base-port <P>': 65427 is not in 1..=65426"),
        ("--base-port 0", "'--base-port <P>': 0 is not in 1..=65426"),
        ("init", "<DIR>"),
        ("init x", "not provided: --replicas"),
        ("init x --hosts a,b --replicas 2", "cannot be used with '--replicas <N>'"),
        ("init x --hosts a,", "expected a name or address without a port, got \"\""),
        ("init x --hosts a:1,b", "expected a name or address without a port, got \"a:1\""),
        ("init x --hosts 1,2,3,4,5,6,7,8,9,10", "expected 1 to 9 hosts, got 10"),
        ("serve x --hosts a", "unexpected argument '--hosts'"),
        ("--hosts a", "unexpected argument '--hosts'"),
        ("init x --replicas 0", "'--replicas <N>': 0 is not in 1..=9"),
        ("init x --replicas 10", "'--replicas <N>': 10 is not in 1..=9"),
        ("init x --replicas 3 --data y", "unexpected argument '--data'"),
        ("--data y init x --replicas 3", "unexpected argument '--data'"),
        ("init x --replicas 3 --reads stale:1", "unexpected argument '--reads'"),
        ("init x --replicas 3 --lease 199", "'199' for '--lease <MS>': expected 200 to 500"),
        ("init x --replicas 3 --lease 501", "'501' for '--lease <MS>': expected 200 to 500"),
        ("serve x/1 --lease 400", "unexpected argument '--lease'"),
        ("--lease 400", "unexpected argument '--lease'"),
        (
            "--reads fresh",
            "'fresh' for '--reads <MODE>': expected linearizable, quorum or stale:MS",
        ),
        ("serve x/1 --reads stale:-1", "'stale:-1' for '--reads <MODE>': expected linearizable"),
        ("serve", "not provided: <DIR>"),
        ("serve x y", "unexpected argument 'y'"),
        ("serve x --base-port 1", "unexpected argument '--base-port'"),
        ("--replicas 3", "unexpected argument '--replicas'"),
        ("--trace-out t", "unexpected argument '--trace-out'"),
        ("init x --replicas 3 --trace-out t", "unexpected argument '--trace-out'"),
        ("serve x --trace-out", "a value is required for '--trace-out <FILE>'"),
        ("--admin s", "unexpected argument '--admin'"),
        ("init x --replicas 3 --admin s", "unexpected argument '--admin'"),
        ("serve x --snapshot-rate 0", "'--snapshot-rate <N>': 0 is not in 1..=65536"),
        ("--snapshot-rate 3", "unexpected argument '--snapshot-rate'"),
        ("init x --replicas 3 --snapshot-rate 3", "unexpected argument '--snapshot-rate'"),
        ("serve x --threads 0", "'--threads <N>': 0 is not in 1..=64"),
        ("serve x --threads 65", "'--threads <N>': 65 is not in 1..=64"),
        ("--threads 3", "unexpected argument '--threads'"),
        ("init x --replicas 3 --threads 3", "unexpected argument '--threads'"),
        ("serve x --transport memory", "`memory` links replicas in one process"),
        ("join x --from y", "unexpected argument '--from'"),
        ("join x --of y --replica 10", "above 9 need --clients and --listen"),
        ("init x --replicas 3 --transport tcp", "unexpected argument '--transport'"),
        ("serve x --transport udp", "'udp' for '--transport <LIST>': expected quic, tcp"),
        ("serve x --transport tcp,", "'tcp,' for '--transport <LIST>': expected quic, tcp"),
    ];
    for (line, expected) in mistakes {
        let error = parsed(line).expect_err(line);
        assert!(error.contains(expected), "{line}: {error}");
        assert!(!error.contains('\n'), "{error}");
    }
}
