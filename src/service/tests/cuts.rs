//! A leader's hold for a backup whose host is slow or has died.

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::*;
use crate::runtime::mailbox::Control;
use crate::runtime::mailbox::cuts::CutRequest;

#[test]
fn hold_ends_by_itself_and_a_write_after_that_spoils_the_cut() {
    const LIMIT: Duration = Duration::from_millis(500);
    simulate(async {
        let cluster = crate::TestCluster::new(1).unwrap();
        let node = cluster.start(Counter::default).await.unwrap().remove(0);
        node.execute(1).await.unwrap();
        let access = node.node().unwrap().access();

        let began = Instant::now();
        let (answer, end) = oneshot::channel();
        access.request(Control::Cut(7, CutRequest::Hold { limit: LIMIT, answer }));
        let end = end.await.unwrap().unwrap();
        node.execute(1).await.unwrap();
        assert!((LIMIT / 2..LIMIT * 2).contains(&began.elapsed()), "{:?}", began.elapsed());

        let (answer, is_kept) = oneshot::channel();
        access.request(Control::Cut(7, CutRequest::Keep { end, answer }));
        assert!(!is_kept.await.unwrap());
    });
}
