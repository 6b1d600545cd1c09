//! Evidence that a fault took effect. A drill whose faults do nothing would always pass.

use std::fmt;
use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBuilder};
use serde::Serialize;
use warren_http_client::model::DrainView;
use warren_local_cluster::Interrupts;
use warren_types::plural;

use crate::FaultError;

/// The delays between observations. They start short, so a fast effect adds little to the measured times.
const POLL: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(2))
    .with_max_delay(Duration::from_millis(100))
    .without_max_times();

/// The observed effect of a fault, a repair or an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Evidence {
    /// The fault, repair or operation.
    pub fault: String,
    /// Its effect.
    pub observed: String,
}

impl fmt::Display for Evidence {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.fault, self.observed)
    }
}

/// One observation, with a description of the observed state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Observation {
    /// The expected effect.
    Effect(String),
    /// Another state, which may still change.
    Pending(String),
    /// Another state, which is final.
    Missing(String),
}

impl Observation {
    /// An observation of a state that may still change.
    pub(crate) const fn of(is_effect: bool, state: String) -> Self {
        if is_effect { Self::Effect(state) } else { Self::Pending(state) }
    }

    /// An observation of a drain, or of its end. A drain is done when the node leads nothing that others could lead.
    pub(crate) fn of_drain(view: &DrainView, is_wanted: bool) -> Self {
        let left = view.moving + view.waiting;
        match view.drained {
            true => Self::of(
                is_wanted && left == 0,
                format!("the node is drained, and has {} left to hand over", plural(left, "queue")),
            ),
            false => Self::of(!is_wanted, "the node is not drained".to_owned()),
        }
    }

    /// An observation of a final state.
    pub(crate) const fn of_final(is_effect: bool, state: String) -> Self {
        if is_effect { Self::Effect(state) } else { Self::Missing(state) }
    }
}

impl Evidence {
    /// Repeats `observe` until it returns the effect. A request that fails is repeated, because a node may be busy.
    pub(crate) fn collect(
        fault: &dyn fmt::Display,
        timeout: Duration,
        interrupts: &Interrupts,
        mut observe: impl FnMut() -> Result<Observation, FaultError>,
    ) -> Result<Self, FaultError> {
        let fault = fault.to_string();
        let deadline = Instant::now() + timeout;
        let mut delays = POLL.build();
        loop {
            let state = match observe() {
                Ok(Observation::Effect(observed)) => return Ok(Self { fault, observed }),
                Ok(Observation::Missing(observed)) => return Err(FaultError::NoEffect { fault, observed }),
                Ok(Observation::Pending(state)) => state,
                Err(FaultError::Request(error)) => error.to_string(),
                Err(error) => return Err(error),
            };
            if interrupts.count() > 0 {
                return Err(FaultError::Interrupted);
            }
            if Instant::now() > deadline {
                let observed = format!("after {} s, {state}", timeout.as_secs());
                return Err(FaultError::NoEffect { fault, observed });
            }
            std::thread::sleep(delays.next().unwrap_or_default());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn collect(timeout: Duration, mut observe: impl FnMut() -> Observation) -> Result<Evidence, FaultError> {
        Evidence::collect(&"freeze a", timeout, &Interrupts::default(), || Ok(observe()))
    }

    #[test]
    fn a_late_effect_is_evidence() {
        let mut states = ["runs", "runs", "is stopped"].into_iter();
        let observe = || states.next().map(|state| Observation::of(state != "runs", format!("it {state}"))).unwrap();
        assert_eq!(collect(Duration::from_hours(1), observe).unwrap().to_string(), "freeze a: it is stopped");
    }

    #[test]
    fn a_missing_effect_names_the_fault_and_the_state() {
        let error = collect(Duration::ZERO, || Observation::of(false, "it runs".into())).unwrap_err();
        assert_eq!(error.to_string(), "'freeze a' had no effect: after 0 s, it runs");
        let error = collect(Duration::from_hours(1), || Observation::of_final(false, "it runs".into())).unwrap_err();
        assert_eq!(error.to_string(), "'freeze a' had no effect: it runs");
    }
}
