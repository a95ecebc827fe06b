//! The commands that read a span of keys. Only `SCAN` sees more than one state.

use bytes::Bytes;
use paxos::sharding::placement::Span;
use resp_server::arguments::SYNTAX_ERROR;
use resp_server::failure::Failure;
use resp_server::limits::LONG_REPLY_BYTES_MAX;
use resp_server::resp::Reply;
use resp_server::scan::{Filter, PAGE_KEYS, check_flush, parse_keys, parse_scan, positive};
use shard_store::key::{self, Database, Key};
use shard_store::op::{Action, COMMAND_BYTES_MAX, OVERHEAD, Op, Outcome};
use shard_store::{Environment as _, Session, Snapshot, StoreError};

use crate::command::Call;
use crate::host::Gateway;
use crate::reply::{failure, string_or_nil, type_name};

type Entry = (Key, Outcome);

/// A parsed command.
#[derive(Debug)]
pub(crate) enum Scan {
    /// `SCAN`.
    Page {
        database: Database,
        cursor: u64,
        count: usize,
        filter: Filter,
    },
    Keys(Span, Filter),
    /// `RANGE`, with its limit.
    Range(Span, usize),
    /// `DBSIZE`.
    Count(Database),
    /// `FLUSHDB` or `FLUSHALL`.
    Flush(Span),
    /// `SKIPTIME`.
    SkipTime,
}

/// Returns the key's name if the entry passes.
fn passing_name(filter: &Filter, (key, outcome): &Entry) -> Option<Bytes> {
    let Outcome::Kind(kind) = outcome else { return None };
    Some(key::name(key)).filter(|name| filter.accepts(name, type_name(*kind)))
}

impl Scan {
    /// Parses the command if it is one of this module's.
    pub(crate) fn parse(call: Call<'_>) -> Result<Option<Self>, String> {
        let span = call.database.span();
        Ok(Some(match call.name {
            b"SCAN" => {
                let (cursor, count, filter) = parse_scan(call.arguments)?;
                Self::Page { database: call.database, cursor, count, filter }
            }
            b"KEYS" => Self::Keys(span, parse_keys(call.arguments)?),
            b"DBSIZE" => call.exactly::<0>().map(|_| Self::Count(call.database))?,
            b"SKIPTIME" => call.exactly::<0>().map(|_| Self::SkipTime)?,
            b"FLUSHDB" | b"FLUSHALL" => {
                check_flush(call.arguments)?;
                let all = Span { start: Database::Hashed.span().start, ..Database::Ordered.span() };
                Self::Flush(if call.name == b"FLUSHALL" { all } else { span })
            }
            b"RANGE" if call.database == Database::Hashed => {
                return Err("ERR RANGE needs ordered keys: SELECT 1 first".into());
            }
            b"RANGE" => {
                let ([start, end], options) = call.at_least()?;
                let limit = match options {
                    [] => usize::MAX,
                    [option, limit] if option.eq_ignore_ascii_case(b"LIMIT") => positive(limit)?,
                    _ => return Err(SYNTAX_ERROR.into()),
                };
                let end = if end.is_empty() { span.end } else { Some(call.key(end)?.into()) };
                Self::Range(Span { start: call.key(start)?.into(), end }, limit)
            }
            _ => return Ok(None),
        }))
    }

    /// Returns the reply and its size. The error is the reply.
    pub(crate) async fn run(
        self,
        gateway: &Gateway,
        session: &mut Session,
    ) -> Result<(Reply, usize), String> {
        let mut pages = Pages { gateway, session, rest: None, snapshot: None };
        let mut items = Items::default();
        match self {
            Self::Page { database, cursor, count, filter } => {
                let (entries, cursor) = match database {
                    Database::Hashed => pages.by_hash(cursor, count).await?,
                    Database::Ordered => pages.in_order(cursor, count).await?,
                };
                items.add_names(&entries, &filter)?;
                let cursor = Reply::Bulk(cursor.to_string().into());
                return Ok((Reply::Array(vec![cursor, Reply::Array(items.replies)]), items.bytes));
            }
            Self::Keys(span, filter) => {
                pages.fix(span).await?;
                while let Some(entries) = pages.next(PAGE_KEYS, &Action::Kind).await? {
                    items.add_names(&entries, &filter)?;
                }
            }
            Self::Range(span, limit) => pages.range(span, limit, &mut items).await?,
            Self::Count(database) => return Ok((Reply::Integer(pages.count(database).await?), 0)),
            Self::Flush(span) => return pages.delete_all(span).await.map(|()| (Reply::OK, 0)),
            Self::SkipTime => {
                let skipped = gateway.hosted.store().skip_time().await.map_err(failure)?;
                return Ok((Reply::Integer(skipped.as_secs().cast_signed()), 0));
            }
        }
        Ok((Reply::Array(items.replies), items.bytes))
    }
}

/// The items of an array reply of bounded size.
#[derive(Debug, Default)]
struct Items {
    replies: Vec<Reply>,
    bytes: usize,
}

impl Items {
    fn add(&mut self, bytes: usize, reply: Reply) -> Result<(), String> {
        self.bytes += bytes + size_of::<Reply>();
        if self.bytes > LONG_REPLY_BYTES_MAX {
            let why =
                format!("a reply has at most {LONG_REPLY_BYTES_MAX} bytes: use SCAN or a LIMIT");
            return Err(Failure::TooLarge(why).to_string());
        }
        self.replies.push(reply);
        Ok(())
    }

    fn add_values(&mut self, entries: Vec<Entry>) -> Result<(), String> {
        for (key, outcome) in entries {
            self.add(key.len(), Reply::Bulk(key::name(&key)))?;
            self.add(outcome.bytes(), string_or_nil(outcome))?;
        }
        Ok(())
    }

    fn add_names(&mut self, entries: &[Entry], filter: &Filter) -> Result<(), String> {
        let mut names = entries.iter().filter_map(|entry| passing_name(filter, entry));
        names.try_for_each(|name| self.add(name.len(), Reply::Bulk(name)))
    }
}

/// Reads a span page by page.
#[derive(Debug)]
struct Pages<'a> {
    gateway: &'a Gateway,
    session: &'a mut Session,
    /// The part that has not been read.
    rest: Option<Span>,
    /// Without one, each page is of a new state.
    snapshot: Option<Snapshot>,
}

impl Pages<'_> {
    /// Starts on a span whose pages are all of one state, and returns the number of its keys.
    async fn fix(&mut self, span: Span) -> Result<i64, String> {
        let snapshot = self.gateway.hosted.store().snapshot(self.session, &span).await;
        self.rest = Some(span);
        Ok(self.snapshot.insert(snapshot.map_err(failure)?).keys)
    }

    async fn range(
        &mut self,
        span: Span,
        mut limit: usize,
        items: &mut Items,
    ) -> Result<(), String> {
        // Most ranges fit in one page, which asks only the shards that it reaches.
        self.rest = Some(span.clone());
        let first = self.next(limit.min(PAGE_KEYS), &Action::Get).await?.unwrap_or_default();
        if self.rest.is_none() || first.len() == limit {
            return items.add_values(first);
        }

        self.fix(span).await?;
        while limit > 0
            && let Some(entries) = self.next(limit.min(PAGE_KEYS), &Action::Get).await?
        {
            limit -= entries.len();
            items.add_values(entries)?;
        }
        Ok(())
    }

    /// Returns the next page, which may be empty, or `None` after the last.
    async fn next(&mut self, limit: usize, action: &Action) -> Result<Option<Vec<Entry>>, String> {
        let Some(span) = self.rest.take() else { return Ok(None) };
        let store = self.gateway.hosted.store();
        let page = match self.snapshot {
            Some(snapshot) => store.scan_at(self.session, snapshot, &span, limit, action).await,
            None => store.scan(self.session, &span, limit, action).await,
        };
        let page = page.map_err(failure)?;
        self.rest = page.next.map(|start| Span { start, end: span.end });
        Ok(Some(page.entries))
    }

    /// Returns a page of database 0 and the next cursor, which is a position in the hash order.
    async fn by_hash(&mut self, cursor: u64, count: usize) -> Result<(Vec<Entry>, u64), String> {
        self.rest = Some(Span { start: key::at_cursor(cursor), ..Database::Hashed.span() });
        let mut entries = Vec::new();
        while let Some(page) = self.next(count, &Action::Kind).await? {
            entries.extend(page);
            // Keys with equal hashes share a cursor, so they must be in one reply.
            if let Some(next) = self.rest.as_ref().map(|rest| key::cursor(&rest.start))
                && next > cursor
            {
                entries.retain(|(key, _)| key::cursor(key) < next);
                return Ok((entries, next));
            }
        }
        Ok((entries, 0))
    }

    /// Returns a page of database 1 and the next cursor, which this host remembers.
    async fn in_order(&mut self, cursor: u64, count: usize) -> Result<(Vec<Entry>, u64), String> {
        let cursors = &self.gateway.cursors;
        let mut span = Database::Ordered.span();
        if cursor != 0 {
            span.start = cursors.get(cursor).ok_or(
                "ERR invalid cursor: it has expired or is another host's; restart the scan at 0",
            )?;
        }

        self.rest = Some(span);
        let entries = self.next(count, &Action::Kind).await?.unwrap_or_default();
        Ok((entries, self.rest.take().map_or(0, |rest| cursors.add(rest.start))))
    }

    async fn count(&mut self, database: Database) -> Result<i64, String> {
        // A scan leaves out expired keys.
        let stored = self.fix(database.span()).await?;
        if stored.unsigned_abs() > PAGE_KEYS as u64 {
            return Ok(stored);
        }

        let mut count = 0;
        while let Some(entries) = self.next(PAGE_KEYS, &Action::Kind).await? {
            count += i64::try_from(entries.len()).expect("a page is short");
        }
        Ok(count)
    }

    async fn delete_all(&mut self, span: Span) -> Result<(), String> {
        let store = self.gateway.hosted.store();
        if store.environment().allows_span_locks() {
            return store.flush(self.session, &span).await.map_err(failure);
        }

        // Until an upgrade has raised the level, the shards know only the previous release's flush.
        let interrupted = |reason: String| {
            format!(
                "UNKNOWN some keys may be deleted and others not; repeat the command ({reason})"
            )
        };
        let cleared = self.gateway.hosted.store().clear(self.session, &span).await;
        cleared.map_err(|error| interrupted(error.to_string()))?;

        self.rest = Some(span);
        while let Some(entries) = self.next(PAGE_KEYS, &Action::Kind).await.map_err(interrupted)? {
            let longest = entries.iter().map(|(key, _)| key.len()).max().unwrap_or(0);
            for chunk in entries.chunks(COMMAND_BYTES_MAX / 2 / (longest + 2 * OVERHEAD)) {
                let delete = |(key, _): &Entry| Op { key: key.clone(), action: Action::Delete };
                let ops = chunk.iter().map(delete).collect();
                let deleted = self.gateway.hosted.store().execute(self.session, ops).await;
                deleted.map_err(|error: StoreError| interrupted(error.to_string()))?;
            }
        }
        Ok(())
    }
}
