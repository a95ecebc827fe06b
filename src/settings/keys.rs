//! The table of keys, which drives files, environment variables and the check of the reference.

use core::time::Duration;
use std::path::Path;

use paxos_core::config::Config;
use paxos_core::ids::Priority;
use paxos_storage::WalOptions;
use paxos_transport_quic::Limits;

use super::value::Value;
use super::{Settings, backup, process};
use crate::low_level::host::HostOptions;
use crate::low_level::remote::server::options::ServeOptions;
use crate::types::options::NodeOptions;

/// A setting's name in a file, such as `wal.spares`, and its meaning.
pub(super) struct Key {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
}

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Dir,
    Peers,
    Secret,
    SecretFile,
    PreviousSecret,
    PreviousSecretFile,
    Authority,
    Certificate,
    PrivateKey,
    MemberNames,
    ClientNames,
    Listen,
    Advertise,
    Transport,
    ClusterName,
    Application,
    Zone,
    Codec,
    DropFields,
    Admin,
    Preset,
    /// A key that stores its own value. It gets the directory for relative paths.
    Custom(fn(&mut Settings, &Value, &Path) -> Result<(), String>),
    /// A field of one of the option structs.
    Tunable(for<'a> fn(&'a mut Settings) -> Field<'a>),
}

/// A reference to a tunable's field, by the way in which its value is written.
pub(super) enum Field<'a> {
    Time(&'a mut Duration),
    OptionalTime(&'a mut Option<Duration>),
    Size(&'a mut dyn Number),
    Count(&'a mut dyn Number),
    Flag(&'a mut bool),
}

impl Field<'_> {
    /// Returns the current value in a form that the field accepts.
    pub(super) fn text(&self) -> String {
        match self {
            Self::Time(duration) => humantime::format_duration(**duration).to_string(),
            Self::OptionalTime(Some(duration)) => humantime::format_duration(*duration).to_string(),
            Self::OptionalTime(None) => "off".to_owned(),
            Self::Size(number) | Self::Count(number) => number.get().to_string(),
            Self::Flag(flag) => flag.to_string(),
        }
    }
}

/// An unsigned field of any width.
pub(super) trait Number {
    fn limit(&self) -> u64;

    fn get(&self) -> u64;

    /// Stores a value of at most [`Number::limit`].
    fn set(&mut self, value: u64);
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Number for $type {
            fn limit(&self) -> u64 {
                Self::MAX.get()
            }

            fn get(&self) -> u64 {
                u64::try_from(*self).unwrap_or(u64::MAX)
            }

            fn set(&mut self, value: u64) {
                *self = Self::try_from(value).unwrap_or(Self::MAX);
            }
        }
    )*};
}

numbers!(u8, u32, u64, usize);

impl Number for Priority {
    fn limit(&self) -> u64 {
        u8::MAX.into()
    }

    fn get(&self) -> u64 {
        self.number().into()
    }

    fn set(&mut self, value: u64) {
        *self = Self::new(value.try_into().unwrap_or(u8::MAX));
    }
}

/// Declares the keys of option structs. The pattern makes a field without a key a compile error.
macro_rules! tunables {
    ($($group:ident: $type:ident in $table:literal {
        $($field:ident: $kind:ident,)*
    } $(except $other:ident)?;)*) => {
        const TUNABLES: &[Key] = &[$($(Key {
            name: concat!($table, stringify!($field)),
            kind: Kind::Tunable(|settings| Field::$kind(&mut settings.$group.$field)),
        },)*)*];

        const _: fn(&Settings) = |settings| {
            $(let $type { $($field: _,)* $($other: _)? } = &settings.$group;)*
        };
    };
}

const BASICS: &[Key] = &[
    Key { name: "dir", kind: Kind::Dir },
    Key { name: "peers", kind: Kind::Peers },
    Key { name: "secret", kind: Kind::Secret },
    Key { name: "secret_file", kind: Kind::SecretFile },
    Key { name: "previous_secret", kind: Kind::PreviousSecret },
    Key { name: "previous_secret_file", kind: Kind::PreviousSecretFile },
    Key { name: "tls.authority", kind: Kind::Authority },
    Key { name: "tls.certificate", kind: Kind::Certificate },
    Key { name: "tls.key", kind: Kind::PrivateKey },
    Key { name: "tls.member_names", kind: Kind::MemberNames },
    Key { name: "tls.client_names", kind: Kind::ClientNames },
    Key { name: "listen", kind: Kind::Listen },
    Key { name: "advertise", kind: Kind::Advertise },
    Key { name: "transport", kind: Kind::Transport },
    Key { name: "cluster_name", kind: Kind::ClusterName },
    Key { name: "application", kind: Kind::Application },
    Key {
        name: "expected_peers",
        kind: Kind::Tunable(|all| Field::Count(&mut all.expected_peers)),
    },
    Key { name: "founding", kind: Kind::Tunable(|all| Field::Flag(&mut all.founding)) },
    Key { name: "auto_raise", kind: Kind::Tunable(|all| Field::Flag(&mut all.auto_raise)) },
    Key { name: "console", kind: Kind::Tunable(|all| Field::Flag(&mut all.console)) },
    Key { name: "observer", kind: Kind::Tunable(|all| Field::Flag(&mut all.observer)) },
    Key { name: "voters_max", kind: Kind::Tunable(|all| Field::Count(&mut all.voters_max)) },
    Key {
        name: "remove_after",
        kind: Kind::Tunable(|all| Field::OptionalTime(&mut all.remove_after)),
    },
    Key {
        name: "livez_stall",
        kind: Kind::Tunable(|all| Field::OptionalTime(&mut all.livez_stall)),
    },
    Key {
        name: "scrub_interval",
        kind: Kind::Tunable(|all| Field::OptionalTime(&mut all.scrub_interval)),
    },
    Key {
        name: "scrub_bytes_per_second",
        kind: Kind::Tunable(|all| Field::Size(&mut all.scrub_bytes_per_second)),
    },
    Key { name: "codec", kind: Kind::Codec },
    Key { name: "drop_fields", kind: Kind::DropFields },
    Key {
        name: "accept_changed_replay",
        kind: Kind::Tunable(|all| Field::Flag(&mut all.accept_changed_replay)),
    },
    Key {
        name: "repair_without_evidence",
        kind: Kind::Tunable(|all| Field::Flag(&mut all.repair_without_evidence)),
    },
    Key { name: "admin", kind: Kind::Admin },
    Key { name: "commit_delay", kind: Kind::Tunable(|all| Field::Time(&mut all.commit_delay)) },
    Key {
        name: "queue_delay_max",
        kind: Kind::Tunable(|all| Field::OptionalTime(&mut all.queue_delay_max)),
    },
    Key { name: "host.zone", kind: Kind::Zone },
    Key {
        name: "host.dead_after",
        kind: Kind::Tunable(|all| Field::OptionalTime(&mut all.dead_after)),
    },
    Key { name: "host.replicas", kind: Kind::Tunable(|all| Field::Count(&mut all.group_replicas)) },
    Key { name: "preset", kind: Kind::Preset },
];

tunables! {
    config: Config in "" {
        heartbeat_interval: Time,
        election_timeout: Time,
        election_jitter: Time,
        priority: Count,
        disk_stall: Time,
        retransmit_interval: Time,
        fetch_timeout: Time,
        quorum_read_timeout: Time,
        window_bytes_max: Size,
        batch_bytes_max: Size,
        tail_bytes_max: Size,
        page_bytes_max: Size,
        apply_slots_max: Count,
        apply_bytes_max: Size,
    };
    node: NodeOptions in "" {
        requests_max: Count,
        forwarded_bytes_max: Size,
        forwards_max: Count,
        request_timeout: Time,
        session_ttl: Time,
        shutdown_timeout: Time,
        backoff_min: Time,
        backoff_max: Time,
        snapshot_log_bytes: Size,
        snapshot_slots: Count,
        snapshot_interval: OptionalTime,
        trim_tail_slots: Count,
        trim_reserve_bytes: Size,
        snapshot_write_bytes_per_second: Size,
        snapshot_send_bytes_per_second: Size,
        snapshot_receive_bytes_per_second: Size,
        snapshot_senders_max: Count,
        snapshot_chunk_bytes: Size,
        digest_slots: Count,
    } except trace;
    wal: WalOptions in "wal." {
        segment_bytes: Size,
        spares: Count,
        recycled_bytes_max: Size,
        prewrite: Flag,
        snapshot_block_bytes: Size,
        compress_snapshots: Flag,
        rewrite_below_percent: Count,
    };
    network: Limits in "network." {
        frame_bytes_max: Size,
        control_bytes_max: Size,
        log_bytes_max: Size,
        bulk_bytes_max: Size,
        lane_frames_max: Count,
        receive_bytes_max: Size,
        stream_window: Size,
        connection_window: Size,
        handshake_timeout: Time,
        handshakes_max: Count,
        idle_timeout: Time,
        keep_alive: Time,
        ack_delay_max: Time,
        initial_rtt: Time,
        bulk_idle: Time,
        stable_after: Time,
        refused_interval: Time,
        socket_buffer_bytes: Size,
        segmentation_offload: Flag,
    } except backoff;
    remote: ServeOptions in "remote." {
        links_max: Count,
        links_per_key_max: Count,
        requests_max: Count,
        request_bytes_max: Size,
        answer_bytes_max: Size,
        timeout_max: Time,
        sessions_per_minute_max: Count,
        greeting_timeout: Time,
        stall_timeout: Time,
    };
    host: HostOptions in "host." {
        memory_bytes: Size,
        memory_quota_bytes: Size,
        log_bytes: Size,
        waking_max: Count,
        balance_leaders: Flag,
        apply_thread: Flag,
    };
}

/// The two halves of `Limits::backoff`.
const BACKOFF: &[Key] = &[
    Key {
        name: "network.backoff_min",
        kind: Kind::Tunable(|settings| Field::Time(&mut settings.network.backoff.0)),
    },
    Key {
        name: "network.backoff_max",
        kind: Kind::Tunable(|settings| Field::Time(&mut settings.network.backoff.1)),
    },
];

pub(super) fn all() -> impl Iterator<Item = &'static Key> {
    BASICS.iter().chain(TUNABLES).chain(BACKOFF).chain(backup::KEYS).chain(process::KEYS)
}

pub(super) fn find(name: &str) -> Option<&'static Key> {
    all().find(|key| key.name == name)
}

/// Returns whether `name` is a table of keys, such as `wal`.
pub(super) fn is_table(name: &str) -> bool {
    all().any(|key| key.name.split_once('.').is_some_and(|(table, _)| table == name))
}

/// Returns the environment variable for a key.
pub(super) fn variable_of(key: &str) -> String {
    format!("PAXOS_{}", key.to_ascii_uppercase().replace('.', "_"))
}

/// Returns the key that `unknown` is most likely a misspelling of, or that it names in the wrong
/// table.
pub(super) fn closest(unknown: &str) -> Option<&'static str> {
    if unknown.len() > 100 {
        return None;
    }

    let normal = |name: &str| name.to_ascii_lowercase().replace(['.', '-'], "_");
    let leaf = |name: &str| normal(name.rsplit('.').next().unwrap_or(name));
    let score = |name: &'static str| {
        let whole = distance(&normal(unknown), &normal(name));
        let last = distance(&leaf(unknown), &leaf(name));
        let limit = (leaf(name).len() / 3).clamp(1, 4);
        // Prefer a near miss of the whole name to an exact match in another table.
        let near = [(whole, 0), (last, 5)].into_iter().find(|(edits, _)| *edits <= limit);
        let own = normal(name);
        let given = normal(unknown);
        let is_part = given.ends_with(&format!("_{own}"))
            || (given.len() >= 4 && own.starts_with(&given))
            || (own.len() >= 3 && given.starts_with(&own));
        let score = near.map(|(edits, penalty)| edits + penalty).or(is_part.then_some(10 + whole));
        score.map(|score| (score, name))
    };
    all().filter_map(|key| score(key.name)).min_by_key(|(score, _)| *score).map(|(_, name)| name)
}

/// Returns the Levenshtein distance between the bytes of two names.
fn distance(left: &str, right: &str) -> usize {
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for a in left.bytes() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (index, b) in right.bytes().enumerate() {
            let edits = (diagonal + usize::from(a != b)).min(row[index].min(row[index + 1]) + 1);
            diagonal = core::mem::replace(&mut row[index + 1], edits);
        }
    }
    row[right.len()]
}
