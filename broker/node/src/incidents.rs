//! Stores the node's incidents, and derives the `incidents` alarm from them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::warn;
use warren_broker::monitoring::incidents::{IncidentKind, Incidents};
use warren_membership::Membership;

use crate::supervisor::Supervisor;

/// The minimum time between two writes.
const PAUSE: Duration = Duration::from_millis(200);
/// How often a failed write, or a queue name that is not known yet, is retried.
const RETRY: Duration = Duration::from_secs(2);

/// The text of the alarm. It names no queues, because `/health` shows alarms without a login.
pub(super) fn alarm(incidents: &Incidents) -> Option<String> {
    let open = incidents.list();
    let kinds = IncidentKind::ALL.into_iter().filter(|kind| open.iter().any(|incident| incident.kind == *kind));
    let kinds: Vec<&str> = kinds.map(IncidentKind::as_str).collect();
    (!kinds.is_empty()).then(|| format!("incidents: {} (see `warren incidents list`)", kinds.join(", ")))
}

/// Follows the incidents until the task is dropped.
pub(super) async fn watch(supervisor: Arc<Supervisor>, membership: Membership, raised: watch::Sender<Option<String>>) {
    let incidents = supervisor.incidents();
    let mut is_failing = false;
    loop {
        supervisor.report_abandoned();
        incidents.resolve_names(|id| membership.state().queue(id).map(|it| (it.vhost.clone(), it.name.clone())));
        let text = alarm(incidents);
        let saving = incidents.clone();
        // A stalled disk must not hide a new incident.
        if text.is_some() {
            raised.send_replace(text.clone());
        }
        if let Ok(saved) = warren_tasks::spawn_blocking(move || saving.save()).await {
            if let (Err(error), false) = (&saved, is_failing) {
                warn!(%error, "cannot store the node's incidents; retrying");
            }
            is_failing = saved.is_err();
        }
        raised.send_replace(text);
        sleep(PAUSE).await;
        let _ = timeout(RETRY, incidents.changed()).await;
    }
}
