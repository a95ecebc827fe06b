//! The flags of etcd that are not implemented. Each is ignored with a log line, or refused.
//!
//! Invariant: a flag that restricts access, or that decides which cluster a member belongs to, is
//! ignored only with the value that turns it off.

use Syntax::{Any, Bool, Duration, Gates, Number, OneOf};

/// The values that a flag takes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Syntax {
    Any,
    Bool,
    Duration,
    Gates,
    Number,
    OneOf(&'static [&'static str]),
}

/// The harmless flags, by the reason why they have no effect.
const IGNORED: &[(&str, &[(&str, Syntax)])] = &[
    (
        "the size of the log decides when it is trimmed",
        &[
            ("snapshot-count", Number),
            ("snapshot-catchup-entries", Number),
            ("snapshot-catch-up-entries", Number),
            ("max-snapshots", Number),
            ("max-wals", Number),
        ],
    ),
    ("the log is kept in --data-dir", &[("wal-dir", Any)]),
    ("every write is synced", &[("unsafe-no-fsync", Bool)]),
    (
        "there is no backend database",
        &[
            ("backend-batch-interval", Duration),
            ("backend-batch-limit", Number),
            ("backend-bbolt-freelist-type", OneOf(&["array", "map"])),
            ("bootstrap-defrag-threshold-megabytes", Number),
            ("compaction-batch-limit", Number),
            ("compaction-sleep-interval", Duration),
            ("memory-mlock", Bool),
            ("stop-grpc-service-on-defrag", Bool),
            ("txn-mode-write-with-shared-buffer", Bool),
        ],
    ),
    (
        "members always compare their states",
        &[
            ("initial-corrupt-check", Bool),
            ("corrupt-check-time", Duration),
            ("compact-hash-check-enabled", Bool),
            ("compact-hash-check-time", Duration),
        ],
    ),
    (
        "a new leader restarts the timers of leases",
        &[("enable-lease-checkpoint", Bool), ("enable-lease-checkpoint-persist", Bool)],
    ),
    (
        "members always compare their states, and the other features do not exist",
        &[("feature-gates", Gates)],
    ),
    ("a change that would lose the quorum is always refused", &[("strict-reconfig-check", Bool)]),
    (
        "members do not use etcd's peer protocol",
        &[
            ("pre-vote", Bool),
            ("initial-election-tick-advance", Bool),
            ("raft-read-timeout", Duration),
            ("raft-write-timeout", Duration),
            ("downgrade-check-time", Duration),
            ("peer-skip-client-san-verification", Bool),
        ],
    ),
    (
        "a member dials only its peers, with --peer-cert-file",
        &[
            ("client-cert-file", Any),
            ("client-key-file", Any),
            ("peer-client-cert-file", Any),
            ("peer-client-key-file", Any),
        ],
    ),
    (
        "a self-signed certificate is replaced at each start",
        &[("self-signed-cert-validity", Number)],
    ),
    ("clients may ping at any rate", &[("grpc-keepalive-min-time", Duration)]),
    (
        "a port can be bound again at once, and is never shared",
        &[("socket-reuse-address", Bool), ("socket-reuse-port", Bool)],
    ),
    ("there are no users or roles", &[("auth-token-ttl", Number), ("bcrypt-cost", Number)]),
    (
        "the log follows --log-level and --log-format, and is not rotated",
        &[
            ("logger", OneOf(&["zap", "capnslog"])),
            ("enable-log-rotation", Bool),
            ("log-rotation-config-json", Any),
            ("log-package-levels", Any),
            ("debug", Bool),
        ],
    ),
    (
        "/metrics always has the durations of calls",
        &[
            ("metrics", OneOf(&["basic", "extensive"])),
            ("warning-apply-duration", Duration),
            ("warning-unary-request-duration", Duration),
        ],
    ),
    (
        "there is no profiler and no tracing",
        &[
            ("enable-pprof", Bool),
            ("enable-distributed-tracing", Bool),
            ("distributed-tracing-address", Any),
            ("distributed-tracing-instance-id", Any),
            ("distributed-tracing-sampling-rate", Number),
            ("distributed-tracing-service-name", Any),
        ],
    ),
    (
        "there is no v2 API",
        &[
            ("enable-v2", Bool),
            ("v2-deprecation", Any),
            ("proxy-dial-timeout", Number),
            ("proxy-failure-wait", Number),
            ("proxy-read-timeout", Number),
            ("proxy-refresh-interval", Number),
            ("proxy-write-timeout", Number),
        ],
    ),
    (
        "there is no discovery",
        &[
            ("discovery-cacert", Any),
            ("discovery-cert", Any),
            ("discovery-dial-timeout", Duration),
            ("discovery-fallback", Any),
            ("discovery-insecure-skip-tls-verify", Bool),
            ("discovery-insecure-transport", Bool),
            ("discovery-keepalive-time", Duration),
            ("discovery-keepalive-timeout", Duration),
            ("discovery-key", Any),
            ("discovery-password", Any),
            ("discovery-proxy", Any),
            ("discovery-request-timeout", Duration),
            ("discovery-srv-name", Any),
            ("discovery-user", Any),
        ],
    ),
];

const LIST_MEMBERS: &str = "list the members in --initial-cluster";

/// The other flags, each with the value that turns it off, and what to do instead.
const REFUSED: &[(&str, &str, &str)] = &[
    ("auth-token", "simple", "there are no users or roles, so use client certificates"),
    ("client-cert-allowed-cn", "", "use --client-cert-allowed-hostname"),
    ("discovery", "", LIST_MEMBERS),
    ("discovery-endpoints", "", LIST_MEMBERS),
    ("discovery-srv", "", LIST_MEMBERS),
    ("discovery-token", "", LIST_MEMBERS),
    ("force-new-cluster", "false", "use `paxosctl recover` or `consistent-core restore`"),
    ("peer-cert-allowed-cn", "", "use --peer-cert-allowed-hostname"),
    ("peer-crl-file", "", "use --peer-cert-allowed-hostname, or replace the peers' authority"),
    ("proxy", "off", "connect the clients to the members"),
];

const GATES: [&str; 9] = [
    "AllAlpha",
    "AllBeta",
    "CompactHashCheck",
    "InitialCorruptCheck",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "SetMemberLocalAddr",
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
];

/// Parses the booleans of Go and of YAML 1.1.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match &text.trim().to_ascii_lowercase()[..] {
        "1" | "t" | "true" | "y" | "yes" | "on" => Some(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

impl Syntax {
    /// Returns what is expected, unless `value` is valid.
    fn check(self, value: &str) -> Result<(), String> {
        let is_gate = |gate: &str| match gate.split_once('=') {
            Some((name, state)) => GATES.contains(&name.trim()) && boolean(state).is_some(),
            None => gate.trim().is_empty(),
        };
        let is_number = value.parse::<i128>().is_ok();

        match self {
            Bool if boolean(value).is_none() => Err("true or false".to_owned()),
            Number if !is_number => Err("a whole number".to_owned()),
            Duration if !is_number && humantime::parse_duration(value).is_err() => {
                Err("a duration such as 5s".to_owned())
            }
            Gates if !value.split(',').all(is_gate) => {
                Err(format!("NAME=true or NAME=false, of {}", GATES.join(", ")))
            }
            OneOf(values) if !values.contains(&value) => Err(values.join(" or ")),
            _ => Ok(()),
        }
    }
}

fn ignored(flag: &str) -> Option<(&'static str, Syntax)> {
    let flag = flag.strip_prefix("experimental-").unwrap_or(flag);
    IGNORED.iter().find_map(|(reason, flags)| {
        flags.iter().find(|(name, _)| *name == flag).map(|(_, syntax)| (*reason, *syntax))
    })
}

/// Returns whether one of these flags needs a value, or `None` for any other flag.
pub(super) fn needs_value(flag: &str) -> Option<bool> {
    let refused = REFUSED.iter().find(|(name, ..)| *name == flag);
    ignored(flag).map(|(_, syntax)| syntax != Bool).or(refused.map(|(_, off, _)| *off != "false"))
}

/// Returns why one of these flags has no effect, or the error if it cannot be ignored. `origin`
/// names the flag in errors.
pub(super) fn judge(flag: &str, value: &str, origin: &str) -> Option<Result<&'static str, String>> {
    if let Some((reason, syntax)) = ignored(flag) {
        let invalid = |expected| format!("invalid value {value:?} for {origin}: give {expected}");
        return Some(syntax.check(value).map(|()| reason).map_err(invalid));
    }

    let (_, off, remedy) = REFUSED.iter().find(|(name, ..)| *name == flag)?;
    let is_off = value == *off || [value, off].map(boolean) == [Some(false); 2];
    Some(is_off.then_some("it is off").ok_or(format!("{origin} is not supported: {remedy}")))
}
