//! Standby sites.

use warren_standby::paths::{CHANGES, DEFINITIONS, STANDBY, STEP_DOWN, TAKE_OVER};

use crate::auth::access::{ADMINISTRATOR, MONITORING, PEER_ADMINISTRATOR, PEER_MONITORING};
use crate::handlers::standby;
use crate::routes::operations::Operations;

pub(super) fn add(operations: Operations) -> Operations {
    operations
        .get(STANDBY, MONITORING, "Whether this site is active or a standby, and its lag", standby::show)
        .put(STANDBY, ADMINISTRATOR, "Makes this site the standby of another one", standby::follow)
        .body(standby::FOLLOW)
        .delete(STANDBY, ADMINISTRATOR, "Makes this site active without changing the other one", standby::detach)
        .post(TAKE_OVER, ADMINISTRATOR, "Makes this site active and the other one its standby", standby::take_over)
        .body(standby::FORCE)
        .post("/api/standby/give-back", ADMINISTRATOR, "Makes the previously active site take over", standby::give_back)
        .put(STEP_DOWN, ADMINISTRATOR, "For a standby that takes over: rejects this site's clients", standby::step_down)
        .delete(STEP_DOWN, ADMINISTRATOR, "For a standby whose takeover failed: serves clients again", standby::resume)
        .post(CHANGES, ADMINISTRATOR, "For a standby: the messages that its queues lack", standby::changes)
        .post(DEFINITIONS, ADMINISTRATOR, "For a standby: the definitions, if its own differ", standby::definitions)
        .post(
            standby::LOCAL_CHANGES,
            PEER_ADMINISTRATOR,
            "Internal: what a standby lacks of this node's queues",
            standby::local_changes,
        )
        .get(standby::LOCAL, PEER_MONITORING, "Internal: the standby lag of this node's queues", standby::local)
}
