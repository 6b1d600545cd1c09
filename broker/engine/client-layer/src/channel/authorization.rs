//! Repeats an operation that cannot be decided yet: it needs a permission from an LDAP or HTTP backend, or a catalog that is
//! known to be current.

use warren_catalog::Outcome;

use super::topology::AfterProposal;
use super::{Channel, Pending};
use crate::context::Context;

/// How often one operation may wait for the backend. Each routing key in a `CC` header can need a request.
const MAX_WAITS: u16 = 256;

impl Channel {
    /// Call this after each operation if [`Context::may_repeat`]. Returns true if the operation failed only because a
    /// permission was not known, or the node has no lease. The channel then waits, and the protocol must discard the error
    /// and repeat the operation as soon as [`Channel::is_waiting`] is false.
    pub fn must_repeat(&mut self, ctx: &mut Context, has_failed: bool) -> bool {
        let is_declaring = matches!(self.pending, Some(Pending::Proposal { then: AfterProposal::Authorized(_), .. }));
        if !has_failed && !is_declaring {
            self.authorization_waits = 0;
        }
        if let Some(lease) = ctx.take_lease_wait().filter(|_| has_failed) {
            self.wait_until(ctx, lease, AfterProposal::Authorized(None));
            return true;
        }
        has_failed && self.wait_for_backend(ctx, AfterProposal::Authorized(None))
    }

    /// Asks the backend the connection's open questions. Returns false if there are none, or too many.
    pub(super) fn wait_for_backend(&mut self, ctx: &mut Context, then: AfterProposal) -> bool {
        let Some(decisions) = ctx.access.decisions().filter(|decisions| decisions.has_open_questions()) else {
            return false;
        };
        let resolved = decisions.resolve();
        if self.authorization_waits == MAX_WAITS {
            return false;
        }
        self.authorization_waits += 1;
        self.wait_until(ctx, resolved, then);
        true
    }

    fn wait_until(&mut self, ctx: &mut Context, done: impl Future + Send + 'static, then: AfterProposal) {
        let proposal = ctx.spawn_proposal(self.number, async {
            done.await;
            Ok(Outcome::Done)
        });
        self.pending = Some(Pending::Proposal { proposal, then });
    }
}
