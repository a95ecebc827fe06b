//! Parses and executes script commands.
//!
//! A command is a verb followed by its arguments: replicas by number, message kinds by name, and
//! durations such as `20ms` or `3s`.

use core::fmt::Write as _;
use core::time::Duration;

use bytes::Bytes;

use super::awaits::Await;
use super::transcript::Category;
use super::{Make, Player};
use crate::config::Config;
use crate::ids::{ClientId, Epoch, Priority, ReplicaId, RequestNumber, Slot};
use crate::membership::LeaseTerms;
use crate::output::{Role, Status};
use crate::quorum::QuorumRule;
use crate::sim::cluster::Cluster;
use crate::sim::cluster::options::{Machine, Options};
use crate::sim::env::disk::DiskFault;
use crate::sim::env::kind::Kind;
use crate::sim::env::network::{LinkQuality, Rule, Shape};
use crate::sim::fault::hold::{Held, Survivors};
use crate::sim::report::trace::Record;
use crate::trace::{Event, Packet};
use crate::value::Command;

/// The client of every scripted command.
const CLIENT: ClientId = ClientId::new(7);
/// Simulated time after which a wait fails.
const AWAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of trailing events shown when a script fails.
const EVENTS: usize = 40;
/// Allowed clock drift when leases are enabled.
const DRIFT_PPM: u32 = 10_000;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The messages that a command applies to.
#[derive(Clone, Copy, Debug, Default)]
struct MessageFilter {
    kind: Option<Kind>,
    from: Option<ReplicaId>,
    to: Option<ReplicaId>,
    keep: bool,
}

impl MessageFilter {
    fn is(&self, held: &Held) -> bool {
        self.kind.is_none_or(|kind| kind == held.kind)
            && self.from.is_none_or(|id| id == held.from)
            && self.to.is_none_or(|id| id == held.to)
    }

    fn rules(&self) -> Vec<Rule> {
        let kinds = match self.kind {
            Some(kind) => vec![kind],
            None => Kind::ALL.into_iter().filter(|kind| *kind != Kind::Heartbeat).collect(),
        };
        kinds.into_iter().map(|kind| Rule { kind, from: self.from, to: self.to }).collect()
    }
}

fn duration(word: &str) -> Result<Duration, String> {
    let wrong = || format!("invalid duration `{word}`: expected a value such as 20ms or 3s");
    let number = |text: &str| text.parse().map_err(|_| wrong());
    match (word.strip_suffix("ms"), word.strip_suffix('s')) {
        (Some(text), _) => number(text).map(Duration::from_millis),
        (None, Some(text)) => number(text).map(Duration::from_secs),
        (None, None) => Err(wrong()),
    }
}

fn kind(word: &str) -> Result<Kind, String> {
    let mut kinds = Kind::ALL.into_iter();
    kinds
        .find(|kind| kind.to_string() == word)
        .ok_or_else(|| format!("unknown message kind `{word}`"))
}

fn slot(word: &str) -> Result<Slot, String> {
    word.parse().map(Slot::new).map_err(|_| format!("invalid slot `{word}`"))
}

/// Returns the settings of the replica at `index` in the election order. Its timers, jitter
/// included, expire before those of the next replica.
fn config(index: usize, base: &Config) -> Config {
    let heartbeat = [20, 45, 100, 220, 480][index.min(4)];
    Config {
        heartbeat_interval: ms(heartbeat),
        election_timeout: ms(1500 + 10 * index as u64),
        election_jitter: ms(1),
        ..base.clone()
    }
}

fn grid(word: &str) -> Result<QuorumRule, String> {
    let (rows, columns) = word.split_once('x').ok_or("usage: grid=2x2")?;
    let number = |word: &str| word.parse().map_err(|_| format!("invalid number `{word}`"));
    QuorumRule::grid(number(rows)?, number(columns)?).map_err(|error| error.to_string())
}

fn options(words: &[&str]) -> Result<Options, String> {
    let (count, settings) = words.split_first().ok_or("`cluster` needs the number of replicas")?;
    let replicas: u16 = count
        .parse()
        .ok()
        .filter(|count| (1..=5).contains(count))
        .ok_or("a scripted cluster has 1 to 5 replicas")?;
    let mut options = Options::new(u64::from(replicas), replicas);
    options.disk_delay_max = Duration::from_micros(10);
    options.apply_delay_max = Duration::ZERO;
    options.trace_capacity = Some(usize::MAX);

    let mut order: Vec<u16> = (1..=2 * replicas + 4).collect();
    let mut priorities = Vec::new();
    for setting in settings {
        let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
        let number = || value.parse::<usize>().map_err(|_| format!("{name} needs a number"));
        match name {
            "spares" => options.newcomers = number()? as u16,
            "window" => options.window = number()? as u32,
            "accept" => {
                options.quorums = QuorumRule::accepting(replicas, number()? as u16);
            }
            "grid" => options.quorums = grid(value)?,
            "page_bytes" => options.config.page_bytes_max = number()?,
            "batch_bytes" => options.config.batch_bytes_max = number()?,
            "tail_bytes" => options.config.tail_bytes_max = number()?,
            "apply_slots" => options.config.apply_slots_max = number()? as u32,
            "disk_stall" => options.config.disk_stall = duration(value)?,
            "lease" => {
                let terms = LeaseTerms::new(duration(value)?, DRIFT_PPM);
                options.lease = Some(terms.map_err(|error| error.to_string())?);
            }
            "machine" if value == "durable" => options.machine = Machine::Durable,
            "priority" => {
                let each: Result<Vec<u8>, _> = value.split(',').map(str::parse).collect();
                let each = each.map_err(|_| "usage: priority=0,0,1")?;
                priorities.extend(each.into_iter().map(Priority::new));
            }
            "order" => {
                let first: Result<Vec<u16>, _> = value.split(',').map(str::parse).collect();
                let first = first.map_err(|_| "usage: order=2,1,3")?;
                order.retain(|id| !first.contains(id));
                order.splice(0..0, first);
            }
            _ => return Err(format!("unknown cluster setting `{setting}`")),
        }
    }

    let mut priorities = priorities.into_iter();
    let index = |id: u16| order.iter().position(|other| *other == id).unwrap_or_default();
    let own = |id| Config {
        priority: priorities.next().unwrap_or_default(),
        ..config(index(id), &options.config)
    };
    options.configs = (1..=replicas + options.newcomers).map(own).collect();
    Ok(options)
}

impl Player {
    /// Executes one command line and appends its transcript.
    pub(super) fn act(
        &mut self,
        line: &str,
        make: Make<'_>,
        out: &mut String,
    ) -> Result<(), String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (verb, rest) = words.split_first().ok_or("empty command")?;
        if *verb == "cluster" {
            let options = options(rest)?;
            let mut cluster = Cluster::with_storage(options, make);
            let calm = LinkQuality { delay_min: ms(1), delay_max: ms(1), ..LinkQuality::CALM };
            cluster.network().set_quality(calm);
            self.transcriber.skip(&cluster);
            self.cluster = Some(cluster);
            return Ok(());
        }

        let done = match *verb {
            "propose" => self.propose(rest),
            "run" => self.run(rest),
            "elect" => self.elect(rest),
            "cut" | "join" | "isolate" | "split" | "chain" | "hub" | "heal" => {
                self.network(verb, rest)
            }
            "drop" | "hold" | "release" | "lose" => self.messages(verb, rest, out),
            "crash" | "restart" | "wipe" | "pause" | "save" | "snapshot" | "trim" => {
                self.process(verb, rest)
            }
            "disk" => self.disk(rest),
            "transfer" => self.transfer(rest, out),
            "change" => self.change(rest, out),
            "read" => self.read(rest, out),
            "show" | "hide" => self.show(verb, rest),
            "status" => self.status(rest, out),
            "log" => self.log(out),
            "held" => self.tell_held(out),
            _ => Err(format!("unknown command `{verb}`")),
        };
        done?;

        let cluster = self.cluster.as_mut().ok_or("a script must begin with `cluster`")?;
        if let Some(violation) = cluster.violation() {
            return Err(format!("{violation}\n{}", last(cluster)));
        }

        let mut happened = String::new();
        self.transcriber.tell(cluster, &mut happened);
        out.push_str(&happened);
        Ok(())
    }

    /// Starts a leader read or a quorum read at one replica.
    fn read(&mut self, words: &[&str], out: &mut String) -> Result<(), String> {
        let ([at] | [at, "quorum"]) = words else {
            return Err("usage: read 1, read 1 quorum".to_owned());
        };

        let id = self.id(at)?;
        let by_quorum = words.len() == 2;
        let cluster = self.cluster()?;
        let answer = if by_quorum { cluster.read_quorum(id) } else { cluster.read(id) };
        if let Err(error) = answer.ok_or_else(|| format!("{at} does not answer"))? {
            let _ = writeln!(out, "r{} takes no read: {error}", id.number());
        }
        Ok(())
    }

    fn propose(&mut self, words: &[&str]) -> Result<(), String> {
        let (at, payloads) = words.split_first().ok_or("`propose` needs a replica")?;
        let id = self.id(at)?;
        let mut commands = Vec::new();
        for payload in payloads {
            // `x*500` is the text `x` repeated 500 times.
            let bytes = match payload.split_once('*') {
                Some((text, count)) => {
                    let count = count.parse().map_err(|_| {
                        format!("invalid payload `{payload}`: expected a form such as x*500")
                    })?;
                    text.repeat(count).into_bytes()
                }
                None => payload.as_bytes().to_vec(),
            };
            self.requests += 1;

            let request = RequestNumber::new(self.requests);
            commands.push(Command::apply(CLIENT, request, Bytes::from(bytes)));
        }

        let answer = self.cluster()?.propose(id, &commands);
        answer.map(|_| ()).ok_or_else(|| format!("{at} does not answer"))
    }

    /// Asks the first replica to transfer leadership to the second.
    fn transfer(&mut self, words: &[&str], out: &mut String) -> Result<(), String> {
        let [at, to] = self.ids(words)?[..] else { return Err("usage: transfer 1 2".to_owned()) };
        let answer = self.cluster()?.transfer(at, to);
        let answer = answer.ok_or_else(|| format!("r{} does not answer", at.number()))?;
        let at = at.number();
        let to = to.number();
        let _ = match answer {
            Ok(()) => writeln!(out, "r{at} makes way for r{to}"),
            Err(error) => writeln!(out, "r{at} does not make way for r{to}: {error}"),
        };
        Ok(())
    }

    fn run(&mut self, words: &[&str]) -> Result<(), String> {
        match words {
            ["until", what @ ..] => self.run_until(what),
            [time] => {
                let time = duration(time)?;
                self.cluster()?.run_for(time);
                Ok(())
            }
            _ => Err("usage: run 20ms, run until leader 1".to_owned()),
        }
    }

    fn run_until(&mut self, words: &[&str]) -> Result<(), String> {
        let (what, rest) = words.split_first().ok_or("`run until` needs a condition")?;
        let first = || rest.first().copied().ok_or_else(|| format!("`{what}` needs an argument"));
        let awaited = match *what {
            "leader" => Await::Leader(self.ids(rest)?),
            "leaderless" => Await::Leaderless(self.ids(rest)?),
            "candidate" => Await::Candidate(self.ids(rest)?),
            "follow" => Await::Follow(self.ids(rest)?),
            "chosen" => Await::Chosen(slot(first()?)?),
            "committed" => Await::Committed(slot(first()?)?, self.ids(&rest[1..])?),
            "applied" => Await::Applied(self.ids(rest)?),
            "halted" => Await::Halted(self.ids(rest)?),
            "down" => Await::Down(self.ids(rest)?),
            "epoch" => {
                let epoch = first()?
                    .parse()
                    .map_err(|_| format!("invalid epoch in {rest:?}; usage: epoch 2 r1"))?;
                Await::Epoch(Epoch::new(epoch), self.ids(&rest[1..])?)
            }
            "held" => Await::Held(kind(first()?)?),
            "kept" => Await::Kept(slot(first()?)?, self.ids(&rest[1..])?),
            "taking" => Await::Taking(self.ids(rest)?),
            _ => return Err(format!("unknown condition `{what}`")),
        };

        let cluster = self.cluster()?;
        if cluster.run_until_done(AWAIT_TIMEOUT, |cluster| awaited.holds(cluster)) {
            return Ok(());
        }

        let violation = cluster.violation().map_or_default(ToString::to_string);
        Err(format!("timed out waiting for: {}\n{violation}\n{}", words.join(" "), last(cluster)))
    }

    /// Waits until a replica leads and all others follow, and omits the election from the
    /// transcript.
    fn elect(&mut self, words: &[&str]) -> Result<(), String> {
        let [word] = words else { return Err("`elect` needs one replica".to_owned()) };
        let id = self.id(word)?;
        self.run_until(&["leader", word])?;

        let cluster = self.cluster()?;
        let up: Vec<ReplicaId> = cluster.ids().filter(|id| cluster.status(*id).is_some()).collect();
        let ids = core::iter::once(id).chain(up.into_iter().filter(|other| *other != id));
        let follow = Await::Follow(ids.collect());
        if !cluster.run_until_done(AWAIT_TIMEOUT, |cluster| follow.holds(cluster)) {
            return Err(format!("timed out waiting for: follow {word}\n{}", last(cluster)));
        }

        cluster.run_for(ms(5));
        let mut unseen = String::new();
        if let Some(cluster) = &self.cluster {
            self.transcriber.tell(cluster, &mut unseen);
        }
        Ok(())
    }

    fn network(&mut self, verb: &str, words: &[&str]) -> Result<(), String> {
        let arrow = words.iter().position(|word| *word == "->");
        let bar = words.iter().position(|word| *word == "|");
        let plain: Vec<&str> =
            words.iter().copied().filter(|word| !["->", "|"].contains(word)).collect();
        let ids = self.ids(&plain)?;
        let network = self.cluster()?.network();

        match (verb, ids.as_slice()) {
            ("heal", []) => network.heal(),
            ("isolate", ids) => ids.iter().for_each(|id| network.shape(&Shape::Isolate(*id))),
            ("hub", [hub]) => network.shape(&Shape::QuorumLoss { hub: *hub }),
            ("chain", [one, other]) => network.shape(&Shape::Chained(*one, *other)),
            ("split", ids) => {
                let side = ids[..bar.unwrap_or(ids.len())].to_vec();
                network.shape(&Shape::Split(side));
            }
            ("cut", [from, others @ ..]) if arrow == Some(1) => {
                for to in others {
                    network.cut(*from, *to);
                }
            }
            ("cut", [one, other]) => {
                network.cut(*one, *other);
                network.cut(*other, *one);
            }
            ("join", [one, other]) => {
                network.join(*one, *other);
                network.join(*other, *one);
            }
            _ => return Err(format!("invalid arguments for `{verb}`: {words:?}")),
        }
        Ok(())
    }

    fn filter(&self, words: &[&str]) -> Result<MessageFilter, String> {
        let mut filter = MessageFilter::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let mut id = || self.id(words.next().copied().unwrap_or_default());
            match *word {
                "from" => filter.from = Some(id()?),
                "to" => filter.to = Some(id()?),
                "keeping" => filter.keep = true,
                word => filter.kind = Some(kind(word)?),
            }
        }
        Ok(filter)
    }

    fn messages(&mut self, verb: &str, words: &[&str], out: &mut String) -> Result<(), String> {
        if let (verb, ["disk", word]) = (verb, words) {
            let id = self.id(word)?;
            match verb {
                "hold" => self.cluster()?.hold_disk(id),
                "release" => self.cluster()?.release_disk(id),
                _ => return Err(format!("`{verb}` does not apply to a disk")),
            }
            return Ok(());
        }

        if words == ["nothing"] {
            match verb {
                "hold" => self.cluster()?.hold_no_more(),
                "drop" => self.cluster()?.network().clear_rules(),
                _ => return Err(format!("`{verb} nothing` is not a command")),
            }
            return Ok(());
        }

        let filter = self.filter(words)?;
        let cluster = self.cluster()?;
        let count = match verb {
            "drop" => {
                filter.rules().into_iter().for_each(|rule| cluster.network().add_rule(rule));
                return Ok(());
            }
            "hold" => {
                filter.rules().into_iter().for_each(|rule| cluster.hold(rule));
                return Ok(());
            }
            "release" => {
                let count = cluster.release(|held| filter.is(held), filter.keep);
                // Run just long enough for the released messages to arrive.
                cluster.run_for(Duration::from_micros(count as u64));
                count
            }
            _ => cluster.forget_held(|held| filter.is(held)),
        };
        if count == 0 {
            return Err(format!("no held message matches {words:?}"));
        }

        let (verb, messages) = match verb {
            "release" => ("arrived", if count == 1 { "message" } else { "messages" }),
            _ => ("lost", if count == 1 { "message" } else { "messages" }),
        };
        let _ = writeln!(out, "{count} {messages} {verb}");
        Ok(())
    }

    fn process(&mut self, verb: &str, words: &[&str]) -> Result<(), String> {
        if let "snapshot" | "trim" = verb {
            let ids = self.ids(words)?;
            let cluster = self.cluster()?;
            for id in if ids.is_empty() { cluster.ids().collect() } else { ids } {
                if verb == "trim" { cluster.trim_all(id) } else { cluster.snapshot(id) }
            }
            return Ok(());
        }

        let (word, rest) =
            words.split_first().ok_or_else(|| format!("`{verb}` needs a replica"))?;
        let id = self.id(word)?;
        let cluster = self.cluster()?;

        match (verb, rest) {
            ("crash", []) => cluster.crash_leaving(id, Survivors::Nothing),
            ("crash", ["leaving", "everything"]) => {
                cluster.crash_leaving(id, Survivors::Everything);
            }
            ("restart", []) => cluster.restart(id),
            ("wipe", []) => cluster.wipe(id),
            ("save", []) => cluster.save(id),
            ("pause", [time]) => {
                let time = duration(time)?;
                self.cluster()?.pause(id, time);
            }
            _ => return Err(format!("invalid arguments for `{verb}`: {words:?}")),
        }
        Ok(())
    }

    /// Injects a disk fault. Fails if the storage does not support it.
    fn disk(&mut self, words: &[&str]) -> Result<(), String> {
        let (word, fault) = match words {
            [word, "fails", "to", "sync"] => (word, DiskFault::SyncError),
            [word, "rots"] => (word, DiskFault::Rot),
            [word, "is", "full"] => (word, DiskFault::Full),
            [word, "has", "space"] => (word, DiskFault::Space),
            _ => return Err("usage: disk 1 fails to sync, rots, is full, has space".to_owned()),
        };

        let id = self.id(word)?;
        let cluster = self.cluster()?;
        let before = cluster.totals.disk_faults;
        cluster.inject_disk_fault(id, fault);

        let struck = cluster.totals.disk_faults > before;
        struck
            .then_some(())
            .ok_or_else(|| format!("the storage of {id} does not support this fault"))
    }

    fn show(&mut self, verb: &str, words: &[&str]) -> Result<(), String> {
        for word in words {
            match (verb, Category::named(word)) {
                ("show", Some(category)) => _ = self.transcriber.shown.insert(category),
                ("hide", Some(category)) => _ = self.transcriber.shown.remove(&category),
                ("show", None) => _ = self.transcriber.hidden.remove(&kind(word)?),
                _ => _ = self.transcriber.hidden.insert(kind(word)?),
            }
        }
        Ok(())
    }

    fn status(&mut self, words: &[&str], out: &mut String) -> Result<(), String> {
        let ids = self.ids(words)?;
        let cluster = self.cluster()?;
        let ids = if ids.is_empty() { cluster.ids().collect() } else { ids };
        for id in ids {
            let _ = writeln!(out, "r{}: {}", id.number(), describe(cluster, id));
        }
        Ok(())
    }

    fn log(&mut self, out: &mut String) -> Result<(), String> {
        let check = self.cluster()?.check();
        let last = check.chosen_last();
        out.push_str("log:");

        if last == Slot::ZERO {
            out.push_str(" nothing is chosen");
        }

        let mut slot = Slot::ZERO;
        while slot < last {
            slot = slot.next();
            let end = if slot == last { "" } else { "," };
            match check.chosen(slot) {
                Some(value) => _ = write!(out, " {} = {value}{end}", slot.number()),
                None => _ = write!(out, " {} open{end}", slot.number()),
            }
        }

        out.push('\n');
        Ok(())
    }

    fn tell_held(&mut self, out: &mut String) -> Result<(), String> {
        for Held { from, to, packet, .. } in self.cluster()?.held() {
            let _ = writeln!(out, "held: r{} -> r{}: {packet}", from.number(), to.number());
        }
        Ok(())
    }
}

/// Returns the last events, without heartbeats and timers, for a failure report.
fn last(cluster: &Cluster) -> String {
    let told = |record: &&Record| {
        let message = record.event.packet().and_then(Packet::message);
        message.is_none_or(|message| Kind::of(&message.body) != Kind::Heartbeat)
            && !matches!(record.event, Event::Timeout)
    };
    let mut events: Vec<String> =
        cluster.trace().records().rev().filter(told).take(EVENTS).map(Record::to_string).collect();
    events.reverse();
    events.join("\n")
}

/// Returns a one-line summary of a replica's status.
fn describe(cluster: &Cluster, id: ReplicaId) -> String {
    let Some(status) = cluster.status(id) else {
        return match cluster.halted(id) {
            Some(_) => "stopped for good".to_owned(),
            None if cluster.failure(id).is_some() => "stopped by its storage".to_owned(),
            None => "down".to_owned(),
        };
    };

    let Status { role, leader, promised, committed, applied, .. } = status;
    let mut text = match (role, leader) {
        (Role::Leader, Some(ballot)) => format!("leads at {ballot}"),
        (Role::Candidate, _) => "campaigns".to_owned(),
        (_, Some(ballot)) => format!("follows {ballot}"),
        (Role::Leader | Role::Follower | Role::Observer, None) => "follows nobody".to_owned(),
    };

    if let Some(ballot) = promised {
        let _ = write!(text, ", promised {ballot}");
    }

    let _ = write!(text, ", committed {}, applied {}", committed.number(), applied.number());
    for (count, what) in [
        (status.trimmed.number() as usize, "trimmed"),
        (status.slots_in_flight, "in flight"),
        (status.values_ahead, "chosen ahead"),
    ] {
        if count > 0 {
            let _ = write!(text, ", {what} {count}");
        }
    }

    if status.repairing.is_some() {
        text.push_str(", repairs its log");
    }
    text
}
