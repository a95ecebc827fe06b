//! Loads a dump: its shards become the first shards of a new cluster. Rule K19.

use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::BoxStream;
use paxos::service::DumpError;
use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::{MapCommand, Span};
use paxos::types::cluster::GroupId;

use super::Store;
use super::dump::{PATIENCE, RETRY_PAUSE, describe};
use super::dump_format::Reader;
use crate::environment::{Environment, Failure};
use crate::shard::{Command, Refusal, Reply, Step};

/// The most shards that are loaded at once, and so are in this host's memory.
const SHARDS_MAX: usize = 8;

impl<E: Environment> Store<E> {
    /// Loads the output of [`Store::dump`] into a cluster on which no [`crate::Placer`] has run.
    /// After an error or a crash, call it again with the same dump.
    pub async fn load(
        &self,
        input: BoxStream<'_, Result<Bytes, DumpError>>,
    ) -> Result<(), DumpError> {
        let mut reader = Reader::new(input);
        let spans = reader.header().await?;

        let starts = spans.iter().map(|span| span.start.clone()).collect();
        let map = self.0.env.map(Some(MapCommand::Initialize(starts))).await?;
        let shards: Vec<_> = map.shards().collect();
        let is_new = map.plans().count() == shards.len();
        if !is_new || !shards.iter().map(|(_, span)| span).eq(&spans) {
            return Err("the cluster has shards already: restore into empty directories".into());
        }

        let mut batches = Vec::new();
        for batch in shards.chunks(SHARDS_MAX) {
            let mut imports = Vec::new();
            for (group, span) in batch {
                imports.push(self.import(*group, span, reader.shard().await?));
            }
            batches.push(try_join_all(imports).await?);
        }

        // No shard serves before the whole dump is verified.
        reader.finish().await?;
        for batch in batches {
            let adoptions: Vec<_> =
                batch.into_iter().map(|(group, step)| self.send_step(group, step)).collect();
            try_join_all(adoptions).await?;
        }
        Ok(())
    }

    /// Copies a shard's rows to its group, and returns the step that makes it serve them.
    async fn import(
        &self,
        group: GroupId,
        span: &Span,
        chunks: Vec<Bytes>,
    ) -> Result<(GroupId, Step), Failure> {
        let env = &self.0.env;
        let give_up = env.elapsed() + PATIENCE;
        loop {
            let copy = env.random();
            match self.try_import(group, copy, &chunks).await {
                Ok(()) => return Ok((group, Step::Adopt(copy, span.clone(), Timestamp::ZERO))),
                Err(failure) if env.elapsed() > give_up => return Err(failure),
                Err(_) => env.sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn try_import(&self, group: GroupId, copy: u64, chunks: &[Bytes]) -> Result<(), Failure> {
        self.0.env.create(group).await?;
        if self.send_step(group, Step::Begin(copy)).await? {
            for chunk in chunks {
                self.send_step(group, Step::Import(copy, chunk.clone())).await?;
            }
        }
        Ok(())
    }

    /// Returns false if the shard has adopted its span in an earlier load.
    async fn send_step(&self, group: GroupId, step: Step) -> Result<bool, Failure> {
        match self.0.env.execute(group, Command::Handover(step)).await {
            Ok(Reply::Done) => Ok(true),
            Ok(Reply::Refused(Refusal::Adopted)) => Ok(false),
            Ok(reply) => Err(Failure::rejected(describe(&reply))),
            Err(failure) => Err(failure),
        }
    }
}
