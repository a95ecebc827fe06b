//! The list-append checker: infers each list's order, and from it the dependencies.

use std::collections::BTreeMap;

use super::graph::Graph;
use super::{Action, Anomaly, Dependency, Isolation, Outcome, Transaction};

/// Checks a history of appends and reads, in O(n log n) time for n actions and values read.
///
/// The transactions may be in any order. One with an unknown outcome counts as committed, with all
/// its appends, once a read has seen any of them. End a workload by reading every key, so that lost
/// appends are found.
///
/// # Errors
///
/// The first [`Anomaly`] found. One that involves real time is reported only if the history is
/// serializable.
pub fn check_appends(history: &[Transaction], isolation: Isolation) -> Result<(), Anomaly> {
    let mut lists = collect_lists(history)?;
    let mut applied: Vec<bool> = history.iter().map(|t| t.outcome == Outcome::Committed).collect();
    for list in lists.values_mut() {
        list.infer_order(history)?;
        list.check_reads()?;
        for append in &list.order {
            applied[append.writer] = true;
        }
    }

    let mut graph = Graph::new(history.len());
    for list in lists.values_mut() {
        list.find_unread(&applied);
        list.add_edges(&mut graph);
    }

    check_acyclic(&graph)?;
    if isolation == Isolation::StrictSerializable {
        lists.values().try_for_each(|list| list.check_missed_appends(history))?;
        add_real_time_edges(history, &mut graph);
        check_acyclic(&graph)?;
    }
    Ok(())
}

fn check_acyclic(graph: &Graph) -> Result<(), Anomaly> {
    graph.find_cycle().map_or(Ok(()), |cycle| Err(Anomaly::Cycle(cycle)))
}

#[derive(Clone, Copy)]
struct Append {
    writer: usize,
    value: u64,
    /// The value that the same transaction appended to this key just before.
    previous: Option<u64>,
    /// Whether this is the transaction's last append to this key.
    last: bool,
    /// Whether any read saw it.
    read: bool,
}

struct Read<'a> {
    reader: usize,
    values: &'a [u64],
    /// The number of values before the reader's own appends.
    external: usize,
}

/// Everything that a history says about one key.
#[derive(Default)]
struct List<'a> {
    key: u64,
    appends: BTreeMap<u64, Append>,
    reads: Vec<Read<'a>>,
    /// The appends in the longest read, of which every read is a prefix.
    order: Vec<Append>,
    /// The first append of each transaction that took effect but is not in `order`.
    unread: Vec<Append>,
}

/// Groups the actions by key, and checks each transaction against itself.
fn collect_lists(history: &[Transaction]) -> Result<BTreeMap<u64, List<'_>>, Anomaly> {
    let mut lists = BTreeMap::new();
    for (index, transaction) in history.iter().enumerate() {
        let committed = transaction.outcome == Outcome::Committed;
        if committed && transaction.end < transaction.start {
            return Err(Anomaly::InvalidTimes { transaction: index });
        }

        let mut own_appends = BTreeMap::<u64, Vec<u64>>::new();
        for action in &transaction.actions {
            let (Action::Append { key, .. } | Action::Read { key, .. }) = *action;
            let list = lists.entry(key).or_insert_with(|| List { key, ..List::default() });
            let own = own_appends.entry(key).or_default();
            match action {
                Action::Append { value, .. } => {
                    list.add_append(index, *value, own.last().copied())?;
                    own.push(*value);
                }
                Action::Read { list: values, .. } if committed => {
                    list.add_read(index, values, own)?;
                }
                Action::Read { .. } => {}
            }
        }
    }
    Ok(lists)
}

impl<'a> List<'a> {
    fn add_append(
        &mut self,
        writer: usize,
        value: u64,
        previous: Option<u64>,
    ) -> Result<(), Anomaly> {
        if let Some(previous) = previous.and_then(|value| self.appends.get_mut(&value)) {
            previous.last = false;
        }
        let append = Append { writer, value, previous, last: true, read: false };
        self.appends.insert(value, append).map_or(Ok(()), |first| {
            Err(Anomaly::ReusedValue { first: first.writer, second: writer, key: self.key, value })
        })
    }

    fn add_read(&mut self, reader: usize, values: &'a [u64], own: &[u64]) -> Result<(), Anomaly> {
        let internal = Anomaly::Internal { reader, key: self.key };
        let Some(external) = values.strip_suffix(own).map(<[u64]>::len) else {
            return Err(internal);
        };
        if self.reads.last().is_some_and(|r| r.reader == reader && r.external != external) {
            return Err(internal);
        }

        self.reads.push(Read { reader, values, external });
        Ok(())
    }

    /// Fills `order` from the longest read, after checking that read and comparing the others.
    fn infer_order(&mut self, history: &[Transaction]) -> Result<(), Anomaly> {
        let key = self.key;
        let Some(longest) = self.reads.iter().max_by_key(|read| read.values.len()) else {
            return Ok(());
        };

        let reader = longest.reader;
        for &value in longest.values {
            let append =
                self.appends.get_mut(&value).ok_or(Anomaly::Garbage { reader, key, value })?;
            let writer = append.writer;
            if append.read {
                return Err(Anomaly::Duplicate { reader, key, value });
            }
            if history[writer].outcome == Outcome::Aborted {
                return Err(Anomaly::AbortedRead { reader, writer, key, value });
            }

            let unfinished = self.order.last().filter(|before| !before.last);
            if append.previous != unfinished.map(|before| before.value) {
                let writer = unfinished.map_or(writer, |before| before.writer);
                return Err(Anomaly::TornAppends { reader, writer, key });
            }

            append.read = true;
            self.order.push(*append);
        }

        for read in &self.reads {
            if let Some(index) = read.values.iter().zip(longest.values).position(|(a, b)| a != b) {
                let first = read.reader.min(reader);
                let second = read.reader.max(reader);
                return Err(Anomaly::IncompatibleOrders { first, second, key, index });
            }
        }
        Ok(())
    }

    /// Checks that every read saw whole transactions, and none of its own later appends.
    fn check_reads(&self) -> Result<(), Anomaly> {
        let key = self.key;
        for &Read { reader, external, .. } in &self.reads {
            let seen = &self.order[..external];
            if seen.iter().any(|append| append.writer == reader) {
                return Err(Anomaly::Internal { reader, key });
            }
            if let Some(&Append { writer, value, last: false, .. }) = seen.last() {
                return Err(Anomaly::IntermediateRead { reader, writer, key, value });
            }
        }
        Ok(())
    }

    fn find_unread(&mut self, applied: &[bool]) {
        let unread = |a: &Append| !a.read && a.previous.is_none() && applied[a.writer];
        self.unread = self.appends.values().copied().filter(unread).collect();
    }

    fn add_edges(&self, graph: &mut Graph) {
        let ww = Dependency::WriteWrite(self.key);
        let rw = Dependency::ReadWrite(self.key);
        for pair in self.order.windows(2) {
            graph.add_edge(pair[0].writer, pair[1].writer, ww);
        }

        let mut read_to_end = Vec::new();
        for read in &self.reads {
            if let Some(last) = self.order[..read.external].last() {
                graph.add_edge(last.writer, read.reader, Dependency::WriteRead(self.key));
            }
            match self.order.get(read.external) {
                Some(next) => graph.add_edge(read.reader, next.writer, rw),
                None => read_to_end.push(read.reader),
            }
        }

        if self.unread.is_empty() {
            return;
        }

        // Unread appends follow the whole order and all its readers. A transaction that is both
        // such a reader and such a writer serves as the junction, or it would precede itself.
        // Readers are in the order of the history, hence sorted.
        let writers = || self.unread.iter().map(|append| append.writer);
        let both = writers().find(|writer| read_to_end.binary_search(writer).is_ok());
        let junction = both.unwrap_or_else(|| graph.add_junction());
        for &reader in &read_to_end {
            graph.add_edge(reader, junction, rw);
        }

        for writer in writers() {
            graph.add_edge(junction, writer, rw);
            if let Some(last) = self.order.last() {
                graph.add_edge(last.writer, writer, ww);
            }
        }
    }

    /// Finds the most common cycle with a real-time edge, which deserves a message of its own.
    fn check_missed_appends(&self, history: &[Transaction]) -> Result<(), Anomaly> {
        // At each index, the append acknowledged first among those from that index on.
        let mut earliest: Vec<Option<&Append>> = Vec::new();
        for append in self.order.iter().chain(&self.unread).rev() {
            let acknowledged = history[append.writer].outcome == Outcome::Committed;
            let later = earliest.last().copied().flatten();
            let candidates = acknowledged.then_some(append).into_iter().chain(later);
            earliest.push(candidates.min_by_key(|append| history[append.writer].end));
        }

        earliest.reverse();
        for &Read { reader, external, .. } in &self.reads {
            if let Some(&Some(&Append { writer, value, .. })) = earliest.get(external)
                && history[writer].end < history[reader].start
            {
                return Err(Anomaly::MissedAppend { reader, writer, key: self.key, value });
            }
        }
        Ok(())
    }
}

/// Adds a chain of junctions, one for the end of each committed transaction, in order of time.
fn add_real_time_edges(history: &[Transaction], graph: &mut Graph) {
    let mut ends = Vec::new();
    for (index, transaction) in history.iter().enumerate() {
        if transaction.outcome == Outcome::Committed {
            let junction = graph.add_junction();
            graph.add_edge(index, junction, Dependency::RealTime);
            ends.push((transaction.end, junction));
        }
    }

    ends.sort_unstable();
    for pair in ends.windows(2) {
        graph.add_edge(pair[0].1, pair[1].1, Dependency::RealTime);
    }

    for (index, transaction) in history.iter().enumerate() {
        let before = ends.partition_point(|(end, _)| *end < transaction.start);
        if let Some(&(_, junction)) = ends[..before].last() {
            graph.add_edge(junction, index, Dependency::RealTime);
        }
    }
}
