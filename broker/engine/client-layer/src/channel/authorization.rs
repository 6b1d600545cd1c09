//! Waits for an LDAP or HTTP backend when an operation needs a permission that the connection does not know yet.

use warren_catalog::Outcome;

use super::topology::AfterProposal;
use super::{Channel, Pending};
use crate::context::Context;

/// How often one operation may wait for the backend. Each routing key in a `CC` header can need a request.
const MAX_WAITS: u16 = 256;

impl Channel {
    /// Call this after each operation if [`Context::has_remote_permissions`]. Returns true if the operation failed only
    /// because a permission was not known. The channel then waits, and the protocol must discard the error and repeat
    /// the operation as soon as [`Channel::is_waiting`] is false.
    pub fn must_repeat(&mut self, ctx: &mut Context, has_failed: bool) -> bool {
        let is_declaring = matches!(self.pending, Some(Pending::Proposal { then: AfterProposal::Authorized(_), .. }));
        if !has_failed && !is_declaring {
            self.authorization_waits = 0;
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
        let proposal = ctx.spawn_proposal(self.number, async {
            resolved.await;
            Ok(Outcome::Done)
        });
        self.pending = Some(Pending::Proposal { proposal, then });
        true
    }
}
