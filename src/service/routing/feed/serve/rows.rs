//! Gets a page of a watch from this host's replica (protocol/reads.md, "Watches").

use paxos_core::ids::{GroupId, Slot};
use tokio::time::timeout;

use super::{WAIT_LIMIT, check_log, failed, is_ahead, may_serve, rejected};
use crate::app::feed::Page;
use crate::low_level::node::FeedPosition;
use crate::low_level::node::access::NodeAccess;
use crate::service::groups::Groups;
use crate::service::routing::Routing;
use crate::service::routing::feed::pages::Fetched;
use crate::service::routing::versions::LogId;
use crate::types::error::{Rejection, StreamEnd};
use crate::types::machine::watch::{NoPage, Place, WatchRequest, WatchScope, WatchedTables};

impl From<NoPage> for StreamEnd {
    fn from(cause: NoPage) -> Self {
        rejected(match cause {
            NoPage::Trimmed { first } => return Self::Trimmed { first },
            NoPage::NotWatched(table) => Rejection::GroupRefused(format!(
                "the table {table:?} cannot be watched; list it in the nodes' `TableApp::WATCHED`"
            )),
            NoPage::Unavailable => Rejection::Unreachable,
            // No other node has the table sooner, so the client should keep its link.
            NoPage::NotFilled => Rejection::Busy,
            NoPage::Unreadable(reason) => Rejection::Answer(reason),
        })
    }
}

impl Routing {
    pub(super) async fn read_rows(
        &self,
        groups: &Groups,
        group: GroupId,
        from: Option<FeedPosition>,
        WatchRequest { scope, cursor, .. }: &WatchRequest,
    ) -> Fetched {
        let node = groups.running(group).ok_or(NoPage::Unavailable)?;
        let access = node.access();
        if !may_serve(&access) {
            return Err(NoPage::Unavailable.into());
        }

        let log = LogId::of(groups, group);
        let position = |slot| log.position(groups.host.cluster(), slot);
        if let Some(from) = from {
            check_log(from, position(Slot::ZERO), group)?;
        }
        // The first page is linearizable, so a copy that is loaded again never goes back in time.
        if from.is_none_or(|from| is_ahead(from, &access)) {
            node.barrier().await.map_err(failed)?;
            if from.is_some_and(|from| is_ahead(from, &access)) {
                return Err(StreamEnd::OtherLog);
            }
        }

        let tables =
            access.watched_tables().ok_or_else(|| NoPage::NotWatched(scope.table.clone()))?;
        let mut place = from.map(|from| Place { slot: from.slot, cursor: cursor.clone() });
        let needed = match &mut place {
            Some(place) => wait_for_news(&access, &*tables, scope, place).await?,
            None => access.state_slot(),
        };

        let reach = |slot| log.reach(&access, log.at(slot));
        let preparing = async {
            reach(needed).await.ok_or(NoPage::Unavailable)?;
            let unread = tables.prepare(scope, place, access.applied())?;
            // The rule on showing state knows of a slot only once that counts as applied.
            reach(unread.through).await.ok_or(NoPage::Unavailable)?;
            access.confirm_rows(unread.through).await.map_err(|_| NoPage::Unavailable)?;

            let turn =
                if unread.reads_disk { Some(self.feed_budget.turn_to_read().await) } else { None };
            Ok::<_, StreamEnd>((unread.page, turn))
        };
        let prepared = timeout(access.request_timeout(), preparing).await;
        let (page, _turn) = prepared.map_err(|_| rejected(Rejection::TimedOut))??;
        // A timeout would not stop the read, and would give its turn to yet another.
        let (next, records) = page.await?;
        Ok(Page { records, next: position(next) })
    }
}

/// Holds the request of a consumer that lacks nothing. Returns the slot that its page must reach.
async fn wait_for_news(
    access: &NodeAccess,
    tables: &dyn WatchedTables,
    scope: &WatchScope,
    place: &mut Place,
) -> Result<Slot, StreamEnd> {
    if place.cursor.unchanged.is_some() {
        return Ok(place.slot);
    } else if place.cursor.unloaded.is_some() {
        return Ok(place.slot.previous());
    }

    let committed = access.published(|published| published.status.committed);
    // A replica that is cut off or stuck has no news either, but its consumers must move on.
    match tables.wait(scope, place, WAIT_LIMIT / 4 * 3).await? {
        Some(changed) => Ok(changed),
        None if access.events().leader.is_none() => Err(rejected(Rejection::NoLeader)),
        None => Ok(committed.max(place.slot.previous())),
    }
}
