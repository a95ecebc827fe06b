//! Protected mode, and restarts without a password.

use testkit::Process;

use crate::support::cluster::{Cluster, start_kv};

#[test]
fn replica_of_serve_restarts_without_its_password_only_if_that_is_meant() {
    let cluster = Cluster::laid_out(1);
    let home = cluster.home(1);
    let serve = |flag: &str| -> Process { start_kv(&["serve", home.to_str().unwrap(), flag]) };
    serve("--requirepass=pw").wait_for_output("clients on");

    let mut refused = serve("--threads=1");
    assert_eq!(refused.wait(), 1);
    assert!(refused.output().contains("last protected by --password-file"));
    serve("--drop-protections").wait_for_output("clients on");
    serve("--threads=1").wait_for_output("clients on");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "external: needs unshare and ip"]
fn protected_mode_refuses_other_machines_unless_it_is_off_or_there_is_a_password() {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpStream;

    use crate::support::cluster::{binary, edit};

    /// A connection to this address of the namespace also comes from it.
    const ELSEWHERE: &str = "192.0.2.1";
    let setup = format!(r#"ip link set lo up; ip address add {ELSEWHERE} dev lo; exec "$0" "$@""#);
    if !testkit::in_child_process(&["unshare", "--map-root-user", "--net", "sh", "-ec", &setup]) {
        return;
    }

    let cluster = Cluster::laid_out(1);
    edit(&cluster.home(1).join("config.toml"), "clients = \"127.0.0.1", "clients = \"[::]");
    let serve = |variable: &str, flags: &str| {
        let mut kv = testkit::command(binary());
        Process::spawn(
            kv.arg("serve")
                .arg(cluster.home(1))
                .args(flags.split_whitespace())
                .env("PROTECTED_MODE", variable),
        )
    };
    let reply = |host: &str| {
        let mut stream = TcpStream::connect((host, cluster.port(1))).unwrap();
        stream.write_all(b"SELECT 0\r\n").unwrap();
        BufReader::new(stream).lines().next().unwrap().unwrap()
    };

    assert_eq!(serve("off", "").wait(), 1);
    for (variable, flags, [local, remote]) in [
        ("", "", ["+OK", "-DENIED"]),
        ("no", "", ["+OK", "+OK"]),
        ("no", "--protected-mode yes", ["+OK", "-DENIED"]),
        ("", "--protected-mode no", ["+OK", "+OK"]),
        ("", "--requirepass pw", ["-NOAUTH", "-NOAUTH"]),
    ] {
        let kv = serve(variable, flags);
        kv.wait_for_output("clients on");
        for (host, expected) in [("127.0.0.1", local), ("::1", local), (ELSEWHERE, remote)] {
            assert!(reply(host).starts_with(expected), "{variable:?} {flags:?} {host}");
        }
    }
}
