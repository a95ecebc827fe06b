//! Commands and reads run in the `tracing` spans of their callers.

use futures::future::join_all;
use paxos::tables::{AnyTable, Table, TableApp, Transaction};
use paxos::{App, Context};
use serde::{Deserialize, Serialize};
use tracing::{Instrument as _, Span};

use crate::support::counters::patient_cluster;

fn current_span() -> Option<u64> {
    Span::current().id().as_ref().map(tracing::Id::into_u64)
}

/// Replies with the span in which it runs.
#[derive(Default, Deserialize, Serialize)]
struct Spans;

impl App for Spans {
    type Command = u8;
    type Reply = Option<u64>;

    fn apply(&mut self, _: &Context, _: u8) -> Option<u64> {
        current_span()
    }
}

impl TableApp for Spans {
    type Command = u8;
    type Reply = Option<u64>;
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&Table::<u64, u64>::new("rows")];

    fn apply(_: &mut Transaction, _: &Context, _: u8) -> Result<Option<u64>, ()> {
        Ok(current_span())
    }
}

#[tokio::test]
async fn commands_of_one_batch_and_reads_each_run_in_their_own_span() {
    // Tables use other threads, so the subscriber must be global.
    if !testkit::in_child_process(&[]) {
        return;
    }
    tracing::subscriber::set_global_default(tracing_subscriber::registry()).unwrap();
    let clusters = [patient_cluster(3), patient_cluster(1)];
    let (apps, tables) =
        tokio::join!(clusters[0].start(Spans::default), clusters[1].start_tables::<Spans>());
    let apps = apps.unwrap();
    let tables = tables.unwrap().remove(0);

    let call = async |caller: usize| {
        let own = current_span();
        assert_eq!(own.is_none(), caller.is_multiple_of(4));
        let app = &apps[caller % 3];
        assert_eq!(app.execute(0).await, Ok(own));
        assert_eq!(app.execute_all(vec![0; 2]).await, Ok(vec![own; 2]));
        assert_eq!(app.read(|_| current_span()).await, Ok(own));
        assert_eq!(tables.execute(0).await, Ok(Ok(own)));
        assert_eq!(tables.read(|_| current_span()).await, Ok(own));
    };
    join_all((0..24_usize).map(|caller| {
        let span =
            if caller.is_multiple_of(4) { Span::none() } else { tracing::info_span!("caller") };
        call(caller).instrument(span)
    }))
    .await;
}
