//! Values that reach the process without a shell.

use super::{SECRET, message, vars};

fn misread(variable: &str, value: &str) -> Option<String> {
    vars(&[(variable, value)]).unwrap().misread_values()
}

#[test]
fn references_paths_and_quotes_are_not_taken_for_secrets() {
    for (secret, expected) in [
        ("${QUEUE_PRODUCTION_CLUSTER_SECRET}", "not expanded"),
        ("${QUEUE_CLUSTER_SECRET:?must be set!}", "not expanded"),
        ("$(QUEUE_PRODUCTION_CLUSTER_SECRET)", "not expanded"),
        ("$QUEUE_PRODUCTION_CLUSTER_SECRET_2", "not expanded"),
        ("%QUEUE_PRODUCTION_CLUSTER_SECRET%", "not expanded"),
        ("$(head -c 32 /dev/urandom | base64)", "not expanded"),
        ("{{ .Values.queue.clusterSecret | quote }}", "not expanded"),
        ("<paste the secret of the cluster here>", "not expanded"),
        ("$CREDENTIALS_DIRECTORY/cluster-secret", "not expanded"),
        ("/run/secrets/Queue-production-secret", "secret_file"),
        ("secrets/production/queue/cluster.key", "secret_file"),
        ("vault:secret/data/queue#cluster-secret", "kept elsewhere"),
        (&format!("\"{SECRET}\""), "quotes"),
    ] {
        let text = misread("PAXOS_SECRET", secret).expect(secret);
        assert!(text.contains(expected) && !text.contains(secret), "{secret}: {text}");
    }
    assert!(message(vars(&[("PAXOS_SECRET", "${SECRET}")])).contains("not expanded"));
}

#[test]
fn random_secrets_and_ordinary_directories_are_taken_literally() {
    for secret in [
        SECRET,
        "/k3Jx9/Qm2Vb7LpZ0aTn5YwRc8Hd1FgU6eSi4OoXjME=",
        "/k3Jx9/Qm2Vb7LpZ0aTn5YwRc8Hd1FgU",
        "$k3Jx9Qm2Vb7LpZ0aTn5YwRc8Hd1FgU6e",
        "k3${x9!Qm}2V%b7%Lp$(Z0#aT)n5'wRc8\"",
    ] {
        assert_eq!(misread("PAXOS_SECRET", secret), None, "{secret}");
    }

    for dir in ["/var/lib/queue", "data", "/home/o'neill/My Data", "/mnt/c$/100%/disk #2"] {
        assert_eq!(misread("PAXOS_DIR", dir), None, "{dir}");
    }
}

#[test]
fn quotes_variables_and_comments_are_not_taken_for_directories() {
    for (dir, expected) in [
        ("\"/var/lib/queue\"", "quotes"),
        ("'/var/lib/queue'", "quotes"),
        ("${STATE_DIRECTORY}/node", "not expanded"),
        ("/data/$(POD_NAME)", "not expanded"),
        ("/data/node-$HOSTNAME", "not expanded"),
        ("/var/lib/queue # the volume", "comment"),
        ("/var/lib/queue #new disk", "comment"),
        ("/var/lib/queue ## moved", "comment"),
    ] {
        assert!(misread("PAXOS_DIR", dir).expect(dir).contains(expected), "{dir}");
    }
}

#[test]
fn allowed_names_are_hosts_and_need_certificates() {
    let settings = vars(&[("PAXOS_TLS_MEMBER_NAMES", "db1, *.queue.svc, ::1")]).unwrap();
    assert_eq!(settings.member_names, ["db1", "*.queue.svc", "::1"]);
    for names in ["db1:7101", "\"db1\"", "${NAMES}", "db*", ","] {
        assert!(
            message(vars(&[("PAXOS_TLS_MEMBER_NAMES", names)])).contains("DNS name"),
            "{names}"
        );
    }
    assert!(message(settings.with_vars([("PAXOS_SECRET", SECRET)])).contains("need certificates"));
}
