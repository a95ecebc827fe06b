//! Warms up and measures one load.

use std::fmt;
use std::time::Duration;

use crate::client::Mix;
use crate::load::{Load, ramp};
use crate::target::{Placement, Target};
use crate::window::{Measured, Window};

/// The intensity of a load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct LoadLevel {
    pub(crate) clients: usize,
    /// Requests per second for an open loop, or `None` for a closed loop.
    pub(crate) rate: Option<f64>,
}

impl fmt::Display for LoadLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.rate {
            Some(rate) => write!(f, "{rate:.0} requests/s"),
            None if self.clients == 1 => f.write_str("1 client"),
            None => write!(f, "{} clients", self.clients),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Trial {
    pub(crate) mix: Mix,
    pub(crate) placement: Placement,
    /// The number of connections that network clients share.
    pub(crate) links: Option<usize>,
    pub(crate) warm_up: Duration,
    pub(crate) lasts: Duration,
}

impl Trial {
    /// Starts a load and returns after the warm-up.
    pub(crate) async fn warm(&self, target: &Target, level: LoadLevel) -> Result<Load, String> {
        let payload = &self.mix.payload;
        let clients = target.clients(level.clients, self.placement, self.links, payload).await?;
        let (load, ramp) = match level.rate {
            None => (Load::closed(clients, &self.mix), ramp(level.clients, &self.mix)),
            Some(rate) => (Load::open(clients, &self.mix, rate), Duration::ZERO),
        };
        tokio::time::sleep(ramp + self.warm_up).await;
        Ok(load)
    }

    /// Starts measuring a warmed-up load.
    pub(crate) fn open(&self, load: &Load, target: &Target, level: LoadLevel) -> Window {
        Window::open(load, target, level.to_string(), self.lasts)
    }

    pub(crate) async fn measure(
        &self,
        target: &Target,
        level: LoadLevel,
    ) -> Result<Measured, String> {
        let counts = || target.counts();
        let before = counts();
        let load = self.warm(target, level).await?;
        let window = self.open(&load, target, level);
        tokio::time::sleep(self.lasts).await;
        let measured = window.close(load, target).await?;
        let whole_counts = counts().zip(before).map(|(after, before)| after - before);
        Ok(Measured { whole_counts, ..measured })
    }
}
