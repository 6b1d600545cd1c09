//! The leader's side of a planned handover (§6.5):
//!
//! 1. The controller or `warren queues rebalance` records the queue's next leader in the catalog.
//! 2. The leader keeps serving until that mirror has the whole log. It then stops delivering, which is all that it
//!    needs its lease for, and requests the election. On timeout it asks to remain the leader.
//! 3. The catalog elects the successor and releases the old leader's lease in the same step. The other nodes claim
//!    their messages as in a failover.
//!
//! The leader accepts publishes throughout. The successor commits the uncommitted ones, or the entry nodes resend them
//! and their sessions remove duplicates (§4.8).

use warren_replication::replica::Replica;
use warren_types::{Index, Moment, NodeId};

use crate::settings::Settings;

/// A planned handover, as its leader carries it out.
#[derive(Debug)]
pub(crate) struct Handover {
    to: NodeId,
    /// The successor has to have the log up to this entry.
    until: Index,
    begun: Moment,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The successor is catching up, and the leader keeps serving.
    Draining,
    /// Deliveries have stopped. The election was last requested at this moment.
    Released(Moment),
    /// The handover has timed out. The request to remain the leader was last made at `asked`. Deliveries stay stopped
    /// if they were (`released`), until the catalog has applied that request.
    GivenUp { asked: Moment, released: bool },
}

/// A request to the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandoverRequest {
    Election(NodeId),
    KeepLeading,
}

impl Handover {
    pub(crate) fn new(to: NodeId, until: Index, now: Moment) -> Self {
        Self { to, until, begun: now, stage: Stage::Draining }
    }

    pub(crate) fn to(&self) -> NodeId {
        self.to
    }

    /// Whether nothing may be delivered, as the catalog may have recorded already that the lease is given up.
    pub(crate) fn released(&self) -> bool {
        matches!(self.stage, Stage::Released(_) | Stage::GivenUp { released: true, .. })
    }

    /// The catalog entry has changed. Requests are compared with that entry, so the last one is
    /// void and has to be repeated.
    pub(crate) fn amended(&mut self) {
        match &mut self.stage {
            Stage::Draining => {}
            Stage::Released(asked) | Stage::GivenUp { asked, .. } => *asked = Moment(0),
        }
    }

    /// Takes the next step, if possible. `free` means that no earlier leader's lease can still be valid, so that this
    /// leader's lease is the only one to release.
    pub(crate) fn step(
        &mut self,
        now: Moment,
        free: bool,
        replica: &Replica,
        settings: &Settings,
    ) -> Option<HandoverRequest> {
        let retry = settings.replica.proposal_retry;
        let due = |asked: Moment| asked == Moment(0) || now.micros_since(asked) >= retry;
        let late = now.micros_since(self.begun) >= settings.drain_timeout;
        match self.stage {
            Stage::Draining if free && self.has_enough(now, replica) => {
                self.stage = Stage::Released(now);
                Some(HandoverRequest::Election(self.to))
            }
            Stage::Draining if late => {
                self.stage = Stage::GivenUp { asked: now, released: false };
                Some(HandoverRequest::KeepLeading)
            }
            Stage::Released(_) if late => {
                self.stage = Stage::GivenUp { asked: now, released: true };
                Some(HandoverRequest::KeepLeading)
            }
            Stage::Released(asked) if due(asked) => {
                self.stage = Stage::Released(now);
                Some(HandoverRequest::Election(self.to))
            }
            Stage::GivenUp { asked, released } if due(asked) => {
                self.stage = Stage::GivenUp { asked: now, released };
                Some(HandoverRequest::KeepLeading)
            }
            _ => None,
        }
    }

    fn has_enough(&self, now: Moment, replica: &Replica) -> bool {
        let mut mirrors = replica.mirrors(now).into_iter();
        mirrors.any(|mirror| mirror.node == self.to && mirror.durable.is_some_and(|durable| durable >= self.until))
    }
}
