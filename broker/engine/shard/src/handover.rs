//! The leader's side of a planned handover (§6.5). The leader serves on while the successor catches
//! up. Then it stops delivering, which is all that its lease was for, and asks for the election. It
//! accepts publishes to the end: what is not committed by then is committed by the successor, or is
//! sent again by the entry nodes and recognized by its session (§4.8).

use warren_replication::replica::Replica;
use warren_replication::types::{Index, Moment, NodeId};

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
    /// The successor is catching up, and the leader serves on.
    Draining,
    /// Deliveries have stopped. The election was last requested at this moment.
    Released(Moment),
    /// It took too long. The request to continue as the leader was last made at `asked`. Whether
    /// deliveries have stopped (`released`) stays as it was until the catalog has applied that.
    GivenUp { asked: Moment, released: bool },
}

/// What to ask of the catalog.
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

    /// Whether nothing may be delivered, as the catalog may have recorded already that the lease is
    /// given up.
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

    /// Takes the next step, if one is possible. `free` says that no earlier leader's lease can
    /// still run, so that this leader's lease is the only one to give up.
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
