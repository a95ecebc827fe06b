//! A program's own log has the same events with the library as without it.

use std::panic;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::FutureExt as _;
use paxos::sim::simulate;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::support::chores::{Chore, default_cluster, start_chores};

/// Counts the program's events.
#[derive(Clone, Default)]
struct Count(Arc<AtomicUsize>);

impl<S: Subscriber> Layer<S> for Count {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        self.0.fetch_add(usize::from(event.metadata().target() == "program"), Relaxed);
    }
}

#[test]
fn layers_with_different_filters_get_every_event_that_follows_a_request() {
    if !testkit::in_child_process(&[]) {
        return;
    }
    let counts = [Count::default(), Count::default()];
    let subscriber = tracing_subscriber::registry()
        .with(counts[0].clone().with_filter(LevelFilter::WARN))
        .with(counts[1].clone().with_filter(LevelFilter::DEBUG));
    tracing::subscriber::set_global_default(subscriber).unwrap();

    simulate(async {
        let cluster = default_cluster(1);
        let node = start_chores(&cluster).await.remove(0);
        let write = node.execute(Chore::millis(1)).boxed_local();
        let read = node.read(|_| ()).map(|outcome| outcome.unwrap()).boxed_local();
        for mut request in [write.map(|outcome| _ = outcome.unwrap()).boxed_local(), read] {
            assert_eq!((&mut request).now_or_never(), None);
            tracing::error!(target: "program", "while a request waits");
            request.await;
            tracing::error!(target: "program", "after a request");
        }
    });
    assert_eq!(counts.map(|count| count.0.load(Relaxed)), [4, 4]);
}

#[test]
fn process_keeps_the_panic_hook_of_a_program_with_its_own_subscriber() {
    if !testkit::in_child_process(&[]) {
        return;
    }
    let count = Count::default();
    let subscriber = tracing_subscriber::registry().with(count.clone());
    tracing::subscriber::set_global_default(subscriber).unwrap();
    panic::set_hook(Box::new(|info| tracing::error!(target: "program", "{info}")));

    let code = paxos::process::run_with(paxos::Settings::default(), async |_| {
        panic::catch_unwind(|| panic!("a bug in the program")).unwrap_err();
        Err("the program ends".into())
    });

    drop(panic::take_hook());
    assert_eq!((code, count.0.load(Relaxed)), (ExitCode::FAILURE, 1));
}
