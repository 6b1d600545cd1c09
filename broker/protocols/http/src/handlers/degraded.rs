//! Which queues and links need an operator's attention. Queues are known from the catalog and from the
//! leaders' last readings, so that a page can ask often.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use serde::Serialize;
use warren_catalog::Queue;
use warren_http_client::model::{Cause, LinkRow};
use warren_links::Condition;
use warren_types::QueueId;

use crate::auth::User;
use crate::handlers::links;
use crate::handlers::queues::reports;
use crate::state::Api;

/// How many queues of each kind are named.
const MAX_LISTED: usize = 10;

/// The queues and links that need attention.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Degraded {
    queues: UnwellQueues,
    /// Shovels and links of federation that cannot connect.
    links: Vec<LinkRow>,
}

#[derive(Debug, Default, Serialize)]
struct UnwellQueues {
    /// Queues without a leader: their clients wait.
    down: Queues,
    /// Queues with fewer copies in sync than their policy asks for: their publishers wait.
    short: Queues,
    /// Other queues of which a copy is not in sync.
    behind: Queues,
    /// Queues that may lack messages since an unacknowledged takeover.
    unclean: Queues,
    /// Queues with a replica that is partly unreadable, until it is repaired.
    damaged: Queues,
    /// Queues whose backlogs need attention, by cause.
    backed_up: BTreeMap<Cause, Queues>,
}

#[derive(Debug, Default, Serialize)]
struct Queues {
    count: usize,
    /// The first of them.
    queues: Vec<Named>,
}

#[derive(Debug, Serialize)]
struct Named {
    name: String,
    vhost: String,
}

impl Queues {
    fn add(&mut self, queue: &Queue) {
        self.count += 1;
        if self.queues.len() < MAX_LISTED {
            self.queues.push(Named { name: queue.name.clone(), vhost: queue.vhost.clone() });
        }
    }
}

/// `GET /api/unwell`.
pub(crate) async fn show(user: User, api: Api) -> Json<Degraded> {
    let (mut links, causes) = tokio::join!(
        links::everywhere(&api, &user.authorization, links::is_for_others),
        reports::causes(&api, &user.authorization)
    );
    let mut queues = queues(&api, &user);
    let catalog = api.cluster.catalog();
    links.retain(|link| link.state == Condition::Waiting.word() && user.sees(&catalog, &link.vhost));
    for (id, cause) in causes {
        if let Some(queue) = catalog.queue(QueueId(id)).filter(|queue| user.sees(&catalog, &queue.vhost)) {
            queues.backed_up.entry(cause).or_default().add(queue);
        }
    }
    Json(Degraded { queues, links })
}

fn queues(api: &Api, user: &User) -> UnwellQueues {
    let catalog = api.cluster.catalog();
    let mut unwell = UnwellQueues::default();
    // A partitioned queue is listed once in each category that applies to any of its partitions.
    let mut listed = BTreeSet::new();
    for (id, queue) in catalog.queues() {
        let assignment = &queue.assignment;
        let has_copy = |node| assignment.isr.iter().chain(&assignment.trailing).any(|member| member.node == node);
        let is_behind = !assignment.replicas.iter().all(|node| has_copy(*node));
        let is_short = assignment.isr.len() < assignment.min_in_sync as usize;
        let is_unclean = queue.takeover.is_some();
        // A replica that only lacks writes that had not reached the disk is not damaged (§5.7).
        let is_damaged = assignment.damaged_replicas().any(|(_, damage)| !damage.unsynced);
        if !(assignment.leader.is_none() || is_short || is_behind || is_unclean || is_damaged)
            || !user.sees(&catalog, &queue.vhost)
        {
            continue;
        }
        let categories = [
            (assignment.leader.is_none(), &mut unwell.down),
            (assignment.leader.is_some() && is_short, &mut unwell.short),
            (assignment.leader.is_some() && !is_short && is_behind, &mut unwell.behind),
            (is_unclean, &mut unwell.unclean),
            (is_damaged, &mut unwell.damaged),
        ];
        for (category, (applies, queues)) in categories.into_iter().enumerate() {
            if applies && listed.insert((id.base(), category)) {
                queues.add(queue);
            }
        }
    }
    unwell
}
