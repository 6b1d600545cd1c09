//! The loops that do this node's part of the replication.

use std::time::{Duration, Instant};

use warren_http_client::model::Role;
use warren_membership::clock;

use crate::progress::Task;
use crate::remote::Remote;
use crate::site::{Pair, Site};
use crate::versions::Versions;
use crate::{Standby, definitions, follower, switching};

/// The pause between two comparisons of definitions, and after a failure.
const SLOW_INTERVAL: Duration = Duration::from_millis(500);

impl Standby {
    /// Does this node's work for the site's current role, until the task is dropped.
    pub async fn run(&self) {
        tokio::join!(repeat(self, Task::Queues), repeat(self, Task::Site));
    }
}

async fn repeat(service: &Standby, task: Task) {
    let mut cached: Option<Remote> = None;
    let mut first = 0;
    let mut versions = Versions::default();
    loop {
        let site = Site::of(&service.cluster.catalog());
        let Some(other) = site.other.as_ref().filter(|_| service.cluster.health().is_ok()) else {
            service.progress.record(task, None);
            clock::tick(SLOW_INTERVAL).await;
            continue;
        };
        cached.take_if(|remote| !remote.is_for(&other.access));
        let remote = &*cached.get_or_insert_with(|| Remote::new(&other.access));
        let pair = Pair { service, site: &site, other, remote };
        let begun = Instant::now();
        let pause = match (task, site.role) {
            (Task::Queues, Role::Standby) => follower::round(pair, &mut first, &mut versions).await,
            (Task::Site, Role::Standby) if leads_catalog(service) => {
                definitions::copy(pair).await.map(|_| SLOW_INTERVAL)
            }
            (Task::Site, Role::Active) if leads_catalog(service) => {
                switching::demote(pair).await.map(|()| SLOW_INTERVAL)
            }
            _ => Ok(SLOW_INTERVAL),
        };
        service.progress.record(task, pause.as_ref().err());
        // Very many queues take long to compare. That must leave both sites most of their time.
        let pause = pause.unwrap_or(SLOW_INTERVAL);
        tokio::time::sleep((2 * begun.elapsed()).clamp(pause, 10 * pause)).await;
    }
}

/// The catalog leader does the work that concerns the whole site.
fn leads_catalog(service: &Standby) -> bool {
    service.cluster.nodes().iter().any(|node| node.name == service.cluster.name() && node.raft == "leader")
}
