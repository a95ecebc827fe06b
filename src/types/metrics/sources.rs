//! The metrics that a program adds to those of its node.

use core::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::types::metrics::Page;

type Source = Arc<dyn Fn() -> Page + Send + Sync>;

/// The functions that are called at each scrape.
#[derive(Default)]
pub(crate) struct Sources(Mutex<Vec<Source>>);

impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sources").finish_non_exhaustive()
    }
}

impl Sources {
    pub(crate) fn add(&self, source: Source) {
        self.0.lock().push(source);
    }

    pub(crate) fn append_to(&self, page: &mut Page) {
        let sources = self.0.lock().clone();
        for source in sources {
            page.merge(source());
        }
    }
}
