//! The `archive` alarm. Its texts omit the bucket's errors, because `/health` shows alarms without a login.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use warren_backup::Backups;
use warren_catalog::standby;
use warren_membership::clock;

use crate::handle::Node;

const INTERVAL: Duration = Duration::from_secs(1);
/// The consecutive checks with a failure that raise the alarm. Object stores fail single requests routinely.
const CHECKS: u32 = 5;

/// Sets `raised` while archiving fails, until the task is dropped.
pub(super) async fn watch(node: Arc<Node>, backups: Backups, raised: watch::Sender<Option<String>>) {
    let mut failures = 0;
    loop {
        let cause = cause(&node, &backups);
        failures = if cause.is_some() { CHECKS.min(failures + 1) } else { 0 };
        raised.send_replace(cause.filter(|_| failures == CHECKS).map(|cause| format!("archive: {cause}")));
        clock::tick(INTERVAL).await;
    }
}

fn cause(node: &Node, backups: &Backups) -> Option<&'static str> {
    if node.archiver.bucket().is_none() {
        let state = node.membership.state();
        // A standby cannot change the policies of the active site. A witness needs the bucket when it is the controller.
        let is_needed = state.policies().archives() && !standby::is_passive(&state);
        return is_needed.then_some("a policy sets `archive`, but archive.url is not set");
    }
    let view = backups.archive_view();
    if view.nodes.iter().any(|row| row.name == node.config.node.name && row.error.is_some()) {
        return Some("the bucket cannot be updated (see `warren status`)");
    }
    if view.proof.is_some_and(|proof| proof.error.is_some()) {
        return Some("the bucket lacks objects that a restore needs (see `warren status`)");
    }
    let conflict = view.conflict.map(|_| "a copy of this cluster uses the bucket (see `warren status`)");
    conflict.or(view.error.map(|_| "the restorable point does not advance (see `warren status`)"))
}
