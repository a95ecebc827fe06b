//! Values that reach the process without a shell.

use super::{SECRET, message, vars, write};
use crate::settings::{Settings, keys};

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
fn comment_after_any_variable_is_an_error_or_is_reported() {
    let values =
        ["shop", "a:1", "1", "1s", "/srv/shop", "tcp", "cbor", "lan", "json", "info", SECRET];
    for key in keys::all().filter(|key| key.name != "previous_secret") {
        let variable = keys::variable_of(key.name);
        for value in values {
            let text = match vars(&[(&variable, &format!("{value} # new since May"))]) {
                Ok(settings) => settings.misread_values().expect(&variable),
                Err(error) => error.to_string(),
            };
            assert!(text.contains("comment"), "{variable}: {text}");
            assert!(!(key.name.contains("secret") && text.contains(SECRET)), "{variable}");
        }
    }
    assert!(misread("PAXOS_CLUSTER_NAME", " # none yet").is_some());
}

#[test]
fn number_sign_that_is_meant_is_no_comment() {
    for name in ["shop#blue", "#shop", "shop #2", "C# shop", "shop; blue"] {
        assert_eq!(misread("PAXOS_CLUSTER_NAME", name), None, "{name}");
    }
    let quoted = Settings::from_toml("cluster_name = \"shop #blue\" # a comment").unwrap();
    assert_eq!(quoted.misread_values(), None);

    let dir = tempfile::tempdir().unwrap();
    let file = write(dir.path(), "secret #blue", SECRET);
    assert_eq!(misread("PAXOS_SECRET_FILE", file.to_str().unwrap()), None);
    assert_eq!(misread("PAXOS_PREVIOUS_SECRET", &format!("{SECRET} # old")), None);

    let commented = vars(&[("PAXOS_HOST_ZONE", "east # for now")]).unwrap();
    assert_eq!(commented.with_vars([("PAXOS_HOST_ZONE", "east")]).unwrap().misread_values(), None);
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
