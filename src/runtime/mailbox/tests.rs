//! Tests of when tasks are woken.

use core::task::{Context, Poll};
use std::sync::Arc;

use futures::task::AtomicWaker;
use paxos_core::ballot::Ballot;
use paxos_core::ids::{ReplicaId, Slot, Time};

use super::{ApplyMsg, Source, Values, apply_queue, request_queue};
use crate::runtime::pipeline::admission::Load;
use crate::runtime::pipeline::reply::tests::{counting_waker, try_recv};
use crate::runtime::pipeline::reply::{self, Waiter};
use crate::runtime::pipeline::run::Callers;
use crate::runtime::pipeline::timeline::Timeline;
use crate::runtime::pipeline::waiters::{Numbers, Waiting};
use crate::types::error::{ClientError, Uncertainty};

#[test]
fn bookkeeping_does_not_wake_the_apply_task_but_precedes_the_values_that_do() {
    let (sender, receiver) = apply_queue();
    let (waker, count) = counting_waker();
    let cx = Context::from_waker(&waker);
    let mut taken = Vec::new();
    assert_eq!(receiver.poll_take(&cx, &mut taken), Poll::Pending);

    sender.send(ApplyMsg::Register(1, Vec::new()));
    let ballot = Ballot::new(1, ReplicaId::new(1));
    sender.send(ApplyMsg::Proposed(Numbers { first: 1, count: 1 }, Slot::FIRST, ballot));
    assert_eq!(count(), 0);

    sender.send(ApplyMsg::Values { values: Values::new(), delivered: 0, wake: false });
    assert_eq!(count(), 1);
    assert_eq!(receiver.poll_take(&cx, &mut taken), Poll::Ready(true));
    assert!(matches!(
        taken[..],
        [ApplyMsg::Register(..), ApplyMsg::Proposed(..), ApplyMsg::Values { .. }]
    ));

    assert_eq!(receiver.poll_take(&cx, &mut taken), Poll::Pending);
    drop(sender);
    assert_eq!((count(), receiver.poll_take(&cx, &mut taken)), (2, Poll::Ready(false)));
}

#[test]
fn callers_are_released_when_the_apply_task_has_ended() {
    let (sender, receiver) = apply_queue();
    let register = || {
        let (reply_tx, outcome) = reply::channel::<()>(Timeline::default());
        let waiter = Waiter::Command(reply_tx);
        let waiting = Waiting {
            waiter,
            deadline: Time::ZERO,
            patience: Time::ZERO,
            load: Load::default(),
            position: None,
        };
        sender.send(ApplyMsg::Register(1, vec![Callers::One(waiting)]));
        outcome
    };

    let mut before = register();
    drop(receiver);
    let stopped = Some(Err(ClientError::Unknown(Uncertainty::Stopped)));
    assert_eq!(try_recv(&mut before), stopped);
    assert_eq!(try_recv(&mut register()), stopped);
}

#[test]
fn requests_arrive_once_and_in_order_however_they_are_taken() {
    for seed in 1..50_u64 {
        let (sender, mut receiver) = request_queue();
        let (waker, count) = counting_waker();
        let mut cx = Context::from_waker(&waker);
        let mut random = seed;
        let mut arrived = Vec::new();
        let mut sent = 0;
        let mut is_waiting = false;

        for _ in 0..200 {
            random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            let max = (random >> 61) as usize;
            if max > 2 {
                let expected = count() + usize::from(core::mem::take(&mut is_waiting));
                assert!(sender.send(sent));
                assert_eq!(count(), expected, "seed {seed}");
                sent += 1;
            } else {
                let before = arrived.len();
                is_waiting = receiver.poll_take(&mut cx, &mut arrived, max + 1).is_pending();
                assert_eq!(is_waiting, before == sent, "seed {seed}");
                assert!(arrived.len() <= before + max + 1, "seed {seed}");
            }
        }

        arrived.extend(receiver.close());
        assert!(!sender.send(sent));
        assert!(arrived.into_iter().eq(0..sent), "seed {seed}");
    }
}

#[test]
fn requests_are_dropped_with_their_receiver() {
    let (sender, receiver) = request_queue();
    let request = Arc::new(());
    assert!(sender.send(Arc::clone(&request)));

    drop(receiver);
    assert!(!sender.send(Arc::clone(&request)));
    assert_eq!(Arc::strong_count(&request), 1);
}

#[test]
fn only_the_source_that_woke_the_task_is_due() {
    let task = Arc::new(AtomicWaker::new());
    let one = Source::new(&task);
    let other = Source::new(&task);
    let (waker, count) = counting_waker();
    task.register(&waker);

    let stored = one.take_due().expect("a new source is due").waker().clone();
    assert!(other.take_due().is_some() && one.take_due().is_none());
    stored.wake();
    assert_eq!((count(), one.take_due().is_some(), other.take_due().is_some()), (1, true, false));
}
