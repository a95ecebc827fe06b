//! The steps of a plan. Each ends in bounded time, whatever the steps beside it do to its nodes.

mod circumstances;
pub(super) mod correct_service;
mod disasters;
mod faults;
mod faulty_release;
mod forgotten_level;
mod hazards;
mod mistakes;
mod routine;
mod slow_work;
mod strict_correction;
mod tables;

use core::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio::time::sleep;

use super::node::{Node, Role};
use super::plan::{Action, Step};
use super::site::Site;
use crate::sim::Rng;

/// How long the operator waits for a node before it goes on regardless.
const PATIENCE: Duration = Duration::from_secs(5);

/// The most nodes that the operator keeps.
const MEMBERS_MAX: usize = 6;

/// Whether a step did all that it was meant to do, or `None` if it found nothing to act on.
type Done = Option<bool>;

/// Waits for a time that is usually short, and sometimes longer than the library's own waits.
async fn linger(rng: &mut Rng) {
    let longest = *rng.pick(&[300, 2000, 2000, 5000, 12_000]);
    sleep(Duration::from_millis(rng.below(longest))).await;
}

async fn becomes_ready(site: &Site, node: &Node) -> bool {
    site.wait(PATIENCE, || node.is_ready() || node.process().is_none()).await && node.is_ready()
}

pub(super) async fn found(site: &Site, rng: &mut Rng) {
    site.note(format_args!("found {:?}", site.setup));
    let mut nodes: Vec<_> =
        (0..site.setup.nodes).filter_map(|_| site.provision(Role::Listed)).collect();
    nodes.extend((0..site.setup.joiners).filter_map(|_| site.provision(Role::Unlisted)));
    for node in &nodes {
        site.start(node);
        sleep(Duration::from_millis(rng.below(100))).await;
    }

    if !site.setup.is_hasty {
        site.wait(PATIENCE, || nodes.iter().all(|node| node.is_ready())).await;
        for _ in 0..rng.between(1, 2) {
            routine::create_group(site, rng).await;
        }
    }
    sleep(Duration::from_millis(rng.between(500, 2000))).await;
}

pub(super) async fn take(site: &Site, step: &Step) {
    let Step { number, action, .. } = *step;
    let mut rng = Rng::new(step.seed);
    let mut hazard_rng = rng.fork();
    site.note(format_args!("step {number}: {action}"));

    // Two damaged copies of one write, or two wrong states, may be a quorum.
    let is_first = site.begun.borrow_mut().insert(action);
    site.begun.borrow_mut().insert(action.base());
    if !is_first && matches!(action, Action::CorruptDisk | Action::Diverge) {
        return;
    }

    let task = begin(site, action, &mut rng);
    let done = hazards::accompany(site, step.hazard, task, &mut hazard_rng).await;
    if let Some(is_complete) = done {
        let mut outcome = site.outcome.borrow_mut();
        let ends = outcome.coverage.steps.entry(action).or_default();
        ends.completed += u64::from(is_complete);
        ends.interrupted += u64::from(!is_complete);
    }
}

fn begin<'a>(site: &'a Site, action: Action, rng: &'a mut Rng) -> LocalBoxFuture<'a, Done> {
    match action {
        Action::Restart => routine::restart(site, rng).boxed_local(),
        Action::Add => routine::add(site, rng).boxed_local(),
        Action::Promote => routine::promote(site, rng).boxed_local(),
        Action::Remove => routine::remove(site, rng).boxed_local(),
        Action::Replace => routine::replace(site, rng).boxed_local(),
        Action::Move => routine::relocate(site, rng).boxed_local(),
        Action::Upgrade => routine::upgrade(site, rng).boxed_local(),
        Action::RollBack => routine::roll_back(site, rng).boxed_local(),
        Action::RotateSecret => routine::rotate_secret(site, rng).boxed_local(),
        Action::Transfer => routine::transfer(site, rng).boxed_local(),
        Action::Drain => routine::drain(site, rng).boxed_local(),
        Action::Snapshot => routine::snapshot(site, rng).boxed_local(),
        Action::CreateGroup => routine::create_group(site, rng).boxed_local(),
        Action::RetireGroup => routine::retire_group(site, rng).boxed_local(),
        Action::MoveReplica => routine::move_replica(site, rng).boxed_local(),
        Action::Decommission => routine::decommission(site, rng).boxed_local(),
        Action::Backup => disasters::backup(site, rng).boxed_local(),
        Action::Export => disasters::export(site, rng).boxed_local(),
        Action::Prune => disasters::prune(site, rng).boxed_local(),
        Action::Restore => disasters::restore(site, rng).boxed_local(),
        Action::Recover => disasters::recover(site, false, rng).boxed_local(),
        Action::RecoverGroups => disasters::recover_groups(site, rng).boxed_local(),
        Action::Supersede => disasters::supersede(site, rng).boxed_local(),
        Action::Drill => disasters::drill(site, rng).boxed_local(),
        Action::MissingVolume => mistakes::missing_volume(site, rng).boxed_local(),
        Action::ReturnDirectory => mistakes::return_directory(site, rng).boxed_local(),
        Action::StalePeers => mistakes::stale_peers(site, rng).boxed_local(),
        Action::Stray => mistakes::stray(site, rng).boxed_local(),
        Action::CloneDirectory => mistakes::clone_directory(site, rng).boxed_local(),
        Action::OldCopy => mistakes::old_copy(site, rng).boxed_local(),
        Action::PowerLoss => faults::power_loss(site, rng).boxed_local(),
        Action::Kill => faults::kill(site, rng).boxed_local(),
        Action::Down => faults::down(site, rng).boxed_local(),
        Action::LoseDisk => faults::lose_disk(site, rng).boxed_local(),
        Action::FullDisk => faults::full_disk(site, rng).boxed_local(),
        Action::FailingDisk => faults::failing_disk(site, rng).boxed_local(),
        Action::CorruptDisk => faults::corrupt_disk(site, rng).boxed_local(),
        Action::DeleteState => faults::delete_state(site, rng).boxed_local(),
        Action::Diverge => faults::diverge(site, rng).boxed_local(),
        Action::Partition => faults::partition(site, rng).boxed_local(),
        Action::BadLinks => faults::bad_links(site, rng).boxed_local(),
        Action::Freeze => faults::freeze(site, rng).boxed_local(),
        Action::ClockJump => faults::clock_jump(site, rng).boxed_local(),
        Action::StaleNames => faults::stale_names(site, rng).boxed_local(),
        Action::StoreFault => faults::store_fault(site, rng).boxed_local(),
        Action::InterruptCopy => tables::interrupt_copy(site, rng).boxed_local(),
        Action::DamageState => tables::damage_state(site, rng).boxed_local(),
        Action::RestoreElsewhere => circumstances::restore_elsewhere(site, rng).boxed_local(),
        Action::RecoverDamaged => disasters::recover(site, true, rng).boxed_local(),
        Action::BackupBehind => circumstances::back_up_behind(site, rng).boxed_local(),
        Action::FailBesideLaggard => circumstances::fail_beside_laggard(site, rng).boxed_local(),
        Action::ReuseName => circumstances::reuse_name(site, rng).boxed_local(),
        Action::FaultyRelease => faulty_release::roll_out(site, rng).boxed_local(),
        Action::BadLookups => faults::bad_lookups(site, rng).boxed_local(),
        Action::NextRelease => correct_service::next_release(site, rng).boxed_local(),
        Action::RestoreAsTaken => correct_service::restore_as_taken(site, rng).boxed_local(),
        Action::StrictCorrection => strict_correction::try_on_one_node(site, rng).boxed_local(),
        Action::ForgottenLevel => forgotten_level::roll_out(site, rng).boxed_local(),
        Action::SlowWork => slow_work::slow_work(site, rng).boxed_local(),
        Action::SlowQuery => slow_work::slow_query(site, rng).boxed_local(),
        Action::Burst => slow_work::burst(site, rng).boxed_local(),
        Action::LongWork => slow_work::long_work(site, rng).boxed_local(),
        Action::Settle => async { Some(true) }.boxed_local(),
    }
}
