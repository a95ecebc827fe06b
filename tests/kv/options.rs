//! The command line: what is understood, and its own mistakes.

use std::time::Duration;

use paxos::Consistency;
use paxos::quic::Carrier;

use crate::cli::{Invocation, LOOPBACK, Links, SnapshotPace, parse};
use crate::client::Answer;
use crate::cluster::Cluster;

fn understood(line: &str) -> Result<Invocation, String> {
    parse(line.split_whitespace().map(str::to_owned))
}

#[test]
fn the_forms_of_the_help_text_are_understood() {
    assert_eq!(understood("--help"), Ok(Invocation::Help));
    assert_eq!(understood("--version"), Ok(Invocation::Version));
    let reads = Consistency::Linearizable;
    let stale = Consistency::Stale { lag_max: Duration::from_millis(40) };
    assert_eq!(
        understood(""),
        Ok(Invocation::Demo {
            data: "kv-data".into(),
            base_port: None,
            reads,
            snapshot_mib: 64,
            links: Links::default()
        })
    );
    assert_eq!(
        understood("--data=x --base-port 8000 --reads stale:40 --snapshot-mib 2"),
        Ok(Invocation::Demo {
            data: "x".into(),
            base_port: Some(8000),
            reads: stale,
            snapshot_mib: 2,
            links: Links::default()
        })
    );
    let init = |hosts: &[&str], lease, from| {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        Ok(Invocation::Init { dir: "x".into(), hosts, base_port: 7000, lease, from })
    };
    assert_eq!(understood("init x --replicas 5"), init(&[LOOPBACK; 5], None, None));
    let lease = Some(Duration::from_millis(400));
    assert_eq!(understood("init x --replicas 3 --lease 400"), init(&[LOOPBACK; 3], lease, None));
    let backup = Some("b".into());
    assert_eq!(understood("init x --replicas 1 --from b"), init(&[LOOPBACK], None, backup));
    let hosts = ["one", "[::1]", "10.0.0.3"];
    assert_eq!(understood("init x --hosts one,[::1],10.0.0.3"), init(&hosts, None, None));
    assert_eq!(understood("adopt x/1"), Ok(Invocation::Adopt { dir: "x/1".into() }));
    let serve_with = |reads, trace_out, admin, threads| {
        let dir = "x/1".into();
        let pace = SnapshotPace { every_mib: 64, mib_per_second: 64 };
        let carriers = vec![Carrier::Quic];
        Ok(Invocation::Serve { dir, carriers, reads, trace_out, pace, admin, threads })
    };
    let serve_at = |reads, trace_out, admin| serve_with(reads, trace_out, admin, None);
    let pace = SnapshotPace { every_mib: 3, mib_per_second: 5 };
    let (dir, trace_out, admin) = ("x/1".into(), None, None);
    let carriers = vec![Carrier::Tcp, Carrier::Quic, Carrier::TcpPlain];
    assert_eq!(
        understood("serve x/1 --snapshot-mib 3 --transport tcp,quic,tcp-plain --snapshot-rate 5"),
        Ok(Invocation::Serve { dir, carriers, reads, trace_out, pace, admin, threads: None })
    );
    let serve = |reads, trace_out| serve_at(reads, trace_out, None);
    assert_eq!(understood("serve x/1 --admin s"), serve_at(reads, None, Some("s".into())));
    assert_eq!(understood("serve x/1"), serve(reads, None));
    assert_eq!(understood("serve x/1 --threads 4"), serve_with(reads, None, None, Some(4)));
    assert_eq!(understood("serve x/1 --trace-out t"), serve(reads, Some("t".into())));
    assert_eq!(understood("serve x/1 --reads linearizable"), serve(reads, None));
    assert_eq!(understood("serve x/1 --reads stale:40"), serve(stale, None));
    assert_eq!(understood("serve x/1 --reads quorum"), serve(Consistency::Quorum, None));
}

#[test]
fn replicas_serve_from_as_many_threads_as_they_are_told() {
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
fn each_mistake_is_one_line_that_names_it() {
    let mistakes = [
        ("--frobnicate", "unknown option --frobnicate"),
        ("frobnicate", "unknown command frobnicate"),
        ("--data", "--data needs a value"),
        ("--base-port x", "--base-port is 1 to 65426, not x"),
        ("--base-port 65427", "--base-port is 1 to 65426, not 65427"),
        ("--base-port 0", "--base-port is 1 to"),
        ("init", "kv init needs a directory"),
        ("init x", "kv init needs --replicas"),
        ("init x --hosts a,b --replicas 2", "kv init takes --replicas or --hosts, not both"),
        (
            "init x --hosts a,",
            "--hosts is names or addresses without ports, with commas between, not \"\"",
        ),
        (
            "init x --hosts a:1,b",
            "--hosts is names or addresses without ports, with commas between, not \"a:1\"",
        ),
        ("init x --hosts 1,2,3,4,5,6,7,8,9,10", "--hosts is 1 to 9 hosts, not 10"),
        ("serve x --hosts a", "kv serve takes no --hosts"),
        ("--hosts a", "kv alone takes no --hosts"),
        ("init x --replicas 0", "--replicas is 1 to 9, not 0"),
        ("init x --replicas 10", "--replicas is 1 to 9, not 10"),
        ("init x --replicas 3 --data y", "kv init takes no --data"),
        ("init x --replicas 3 --reads stale:1", "kv init takes no --reads"),
        ("init x --replicas 3 --lease 199", "--lease is 200 to 500 milliseconds, not 199"),
        ("init x --replicas 3 --lease 501", "--lease is 200 to 500 milliseconds, not 501"),
        ("serve x/1 --lease 400", "kv serve takes no --lease"),
        ("--lease 400", "kv alone takes no --lease"),
        ("--reads fresh", "--reads is linearizable, quorum or stale:MS, not fresh"),
        ("serve x/1 --reads stale:-1", "--reads is linearizable, quorum or stale:MS, not stale:-1"),
        ("serve", "kv serve needs a directory"),
        ("serve x y", "unexpected argument y"),
        ("serve x --base-port 1", "kv serve takes no --base-port"),
        ("--replicas 3", "kv alone takes no --replicas"),
        ("--trace-out t", "kv alone takes no --trace-out"),
        ("init x --replicas 3 --trace-out t", "kv init takes no --trace-out"),
        ("serve x --trace-out", "--trace-out needs a value"),
        ("--admin s", "kv alone takes no --admin"),
        ("init x --replicas 3 --admin s", "kv init takes no --admin"),
        ("serve x --snapshot-rate 0", "--snapshot-rate is 1 to 65536, not 0"),
        ("--snapshot-rate 3", "kv alone takes no --snapshot-rate"),
        ("init x --replicas 3 --snapshot-rate 3", "kv init takes no --snapshot-rate"),
        ("serve x --threads 0", "--threads is 1 to 64, not 0"),
        ("serve x --threads 65", "--threads is 1 to 64, not 65"),
        ("--threads 3", "kv alone takes no --threads"),
        ("init x --replicas 3 --threads 3", "kv init takes no --threads"),
        ("serve x --transport memory", "--transport memory links the replicas of one process"),
        ("join x --from y", "kv join takes no --from"),
        ("init x --replicas 3 --transport tcp", "kv init takes no --transport"),
        ("serve x --transport udp", "--transport is quic, tcp or tcp-plain, or several of them"),
        ("serve x --transport tcp,", "--transport is quic, tcp or tcp-plain, or several of them"),
    ];
    for (line, expected) in mistakes {
        let error = understood(line).expect_err(line);
        assert!(error.starts_with(expected), "{line}: {error}");
        assert!(!error.contains('\n'), "{error}");
    }
}
