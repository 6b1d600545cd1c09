//! The state that all parts of a leader work on. State that serves one duty belongs in that duty's part.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_queue::{Counts, Kind, Queue, Rules, Window};
use warren_queue_messages::ConsumerKey;
use warren_types::Assignment;

use super::annotations::Annotations;
use super::intake::Intake;
use super::queries::Queries;
use super::statistics::Statistics;
use super::traces::Traces;
use crate::bodies::Bodies;
use crate::leader::Common;
use crate::wakeup::Wakeup;

/// The progress of an epoch. Only [`super::Takeover`] advances it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// The inherited log is not committed. Publishes are accepted, but the queue is an empty placeholder.
    Inheriting,
    /// The queue is built from the inherited log, and waits for claims and leases.
    Claiming,
    Serving,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Shared {
    pub(super) common: Common,
    /// The queue's entry in the applied catalog.
    pub(super) assignment: Arc<Assignment>,
    pub(super) rules: Arc<Rules>,
    pub(super) stage: Stage,
    pub(super) queue: Queue<ConsumerKey>,
    pub(super) intake: Intake,
    pub(super) bodies: Bodies,
    pub(super) annotations: Annotations,
    pub(super) queries: Queries,
    pub(super) statistics: Statistics,
    pub(super) traces: Traces,
}

impl Shared {
    pub(super) fn new(common: Common, assignment: &Arc<Assignment>, rules: &Arc<Rules>) -> Self {
        let mut traces = Traces::default();
        traces.turn_on(rules.traced);
        Self {
            common,
            assignment: Arc::clone(assignment),
            rules: Arc::clone(rules),
            stage: Stage::Inheriting,
            queue: Queue::new(Window::default(), [], 0, 0),
            intake: Intake::new(Arc::clone(rules)),
            bodies: Bodies::default(),
            annotations: Annotations::default(),
            queries: Queries::default(),
            statistics: Statistics::default(),
            traces,
        }
    }

    pub(super) fn wakeup(&self) -> Wakeup {
        let read = self
            .statistics
            .missing(&self.queue, &self.bodies)
            .filter(|_| !self.is_delay_queue() && !self.intake.awaits_bucket());
        Wakeup::ticks_if(self.queries.is_waiting() || self.intake.has_more()).or_at(read.map(|(_, at)| at))
    }

    /// The queue's counts. Messages that wait for their examination count as ready.
    pub(super) fn counts(&self) -> Counts {
        let counts = self.queue.counts();
        Counts { ready: counts.ready + self.intake.absent_count(), ..counts }
    }

    /// When the next message expires. Messages expire in order, so no new round begins while due times are unknown.
    pub(super) fn next_due(&self) -> Option<u64> {
        self.queue.next_due().filter(|_| !self.intake.awaits_bucket() || self.queue.is_behind())
    }

    pub(super) fn is_delay_queue(&self) -> bool {
        self.rules.kind == Kind::Delayed
    }
}
