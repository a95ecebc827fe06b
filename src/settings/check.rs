//! Validates complete settings, whatever their sources.

use paxos_core::port::StorageError;
use paxos_core::quorum::VOTERS_MAX;
use paxos_transport_quic::{Carrier, QuicError};

use super::{Credentials, Settings, SettingsError, address, keys};
use crate::types::error::StartError;

const NAME_BYTES_MAX: usize = 255;

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn start_rule(error: StartError) -> String {
    if let StartError::Options(field) = error {
        format!("{field} must be above zero")
    } else {
        error.to_string()
    }
}

impl Settings {
    /// Checks that addresses are well formed and that limits and timeouts are in range and fit
    /// together. Starting a node does this too.
    ///
    /// It does not require `dir`, `peers` or `credentials`, because a restart and a remote client
    /// each need only some of them.
    pub fn check(&self) -> Result<(), SettingsError> {
        let invalid = |key: &str, why: String| SettingsError::new(format!("{key}: {why}"));
        if self.dir.as_ref().is_some_and(|dir| dir.as_os_str().is_empty()) {
            return Err(SettingsError::missing("dir"));
        }

        address::check_peers(&self.peers).map_err(|why| invalid("peers", why))?;
        if let Some(listen) = &self.listen {
            address::parse(listen).map_err(|why| invalid("listen", why))?;
        }
        if let Some(advertise) = &self.advertise {
            address::reachable(advertise).map_err(|why| invalid("advertise", why))?;
        }

        if self.transport.contains(&Carrier::TcpPlain) {
            return Err(invalid("transport", QuicError::PlainControl.to_string()));
        }

        if let Some(Credentials::Certificates { authority, certificate, key }) = &self.credentials {
            let paths =
                [("tls.authority", authority), ("tls.certificate", certificate), ("tls.key", key)];
            if let Some((name, _)) = paths.iter().find(|(_, path)| path.as_os_str().is_empty()) {
                return Err(SettingsError::missing(name));
            }
        }

        if self.previous_secret.is_some()
            && !matches!(self.credentials, Some(Credentials::Secret(_)))
        {
            let why = "it works only beside a new `secret` (PAXOS_SECRET): set that, or remove it";
            return Err(invalid("previous_secret", why.to_owned()));
        }

        for (key, names) in
            [("tls.member_names", &self.member_names), ("tls.client_names", &self.client_names)]
        {
            address::check_names(names).map_err(|why| invalid(key, why))?;
            if !names.is_empty()
                && !matches!(self.credentials, Some(Credentials::Certificates { .. }))
            {
                let why =
                    "names need certificates: set `tls.authority`, `tls.certificate` and `tls.key`";
                return Err(invalid(key, why.to_owned()));
            }
        }

        self.check_membership()?;
        self.check_tunables()
    }

    fn check_membership(&self) -> Result<(), SettingsError> {
        for (key, name) in
            [("cluster_name", &self.cluster_name), ("application", &self.application)]
        {
            if name.as_ref().is_some_and(|name| !(1..=NAME_BYTES_MAX).contains(&name.len())) {
                return Err(
                    self.violation("", &format!("{key} must have 1 to {NAME_BYTES_MAX} bytes"))
                );
            }
        }

        if self.expected_peers > VOTERS_MAX {
            return Err(self.violation("", &format!("expected_peers must be at most {VOTERS_MAX}")));
        }
        if !(1..=VOTERS_MAX).contains(&self.voters_max) {
            return Err(self.violation("", &format!("voters_max must be 1 to {VOTERS_MAX}")));
        }
        if self.queue_delay_max.is_some_and(|time| time.is_zero()) {
            return Err(self.violation("", "queue_delay_max must be off, or above zero"));
        }
        if self.livez_stall.is_some_and(|time| time < self.node.request_timeout) {
            return Err(self.violation("", "livez_stall must be off, or at least request_timeout"));
        }
        let shortest = self.config.election_timeout.saturating_mul(2);
        if self.remove_after.is_some_and(|time| time < shortest) {
            return Err(
                self.violation("", "remove_after must be off, or at least twice election_timeout")
            );
        }
        Ok(())
    }

    /// Like [`Settings::check`], with the further rules for a host of many groups.
    pub(crate) fn check_for_host(&self) -> Result<(), SettingsError> {
        self.check()?;

        let is_label = |zone: &String| {
            (1..=NAME_BYTES_MAX).contains(&zone.len()) && !zone.contains(char::is_control)
        };
        if !self.zone.as_ref().is_none_or(is_label) {
            let rule =
                format!("zone must have 1 to {NAME_BYTES_MAX} bytes, and no control character");
            return Err(self.violation("host.", &rule));
        }
        if self.dead_after.is_some_and(|time| time.as_secs() == 0) {
            let rule = "dead_after must be off, or at least 1s";
            return Err(self.violation("host.", rule));
        }

        self.host.check(&self.config).map_err(|error| self.violation("", &start_rule(error)))
    }

    fn check_tunables(&self) -> Result<(), SettingsError> {
        let wal_rule = |error: StorageError| {
            if let StorageError::Mismatch { what } = error { what } else { error.to_string() }
        };
        let network_rule = |error: QuicError| {
            if let QuicError::Limits { rule } = error { rule.to_owned() } else { error.to_string() }
        };
        let results = [
            ("", self.config.check().map_err(|e| format!("{} must be {}", e.field, e.bound))),
            ("", self.node.check(&self.config).map_err(start_rule)),
            ("", self.check_backup()),
            ("wal.", self.wal.check().map_err(wal_rule)),
            ("network.", self.network.check().map_err(network_rule)),
            ("remote.", self.remote.check().map_err(start_rule)),
            ("host.", self.host.check_budgets().map_err(start_rule)),
        ];

        if !(1..=VOTERS_MAX).contains(&self.group_replicas) {
            return Err(self.violation("host.", &format!("replicas must be 1 to {VOTERS_MAX}")));
        }

        if self.scrub_interval.is_some_and(|time| time.is_zero()) {
            return Err(self.violation("", "scrub_interval must be off, or above zero"));
        }
        if self.scrub_bytes_per_second < 1024 {
            return Err(self.violation("", "scrub_bytes_per_second must be at least 1KiB"));
        }

        for (table, result) in results {
            result.map_err(|rule| self.violation(table, &rule))?;
        }

        let needed = self.config.message_bytes_max();
        if needed > self.network.frame_bytes_max as usize {
            let rule = format!(
                "network.frame_bytes_max must be at least {needed}, to hold messages of \
                 batch_bytes_max and page_bytes_max"
            );
            return Err(self.violation("", &rule));
        }
        Ok(())
    }

    /// Creates the error for a rule of the options in `table`. The fields that the rule mentions
    /// become keys, and the error points at the first one that a source has set.
    fn violation(&self, table: &str, rule: &str) -> SettingsError {
        let rule = rule.replace("the election timeout", "election_timeout");
        let rule = rule.replace("backoff must", "backoff_min and backoff_max must");
        let mut origin = None;
        let mut words = Vec::new();
        for word in rule.split(' ') {
            let key = keys::find(&format!("{table}{}", word.trim_end_matches(',')));
            origin = origin.or_else(|| self.origin(key?));
            words.push(if key.is_some() { format!("{table}{word}") } else { word.to_owned() });
        }

        let message = words.join(" ");
        origin.map_or_else(|| SettingsError::new(&message), |origin| origin.error(&message))
    }
}
