//! Compares the applications' queues before and after a drill. The drill does not read their messages, so it relies on
//! the cluster's reports: takeovers, counters of removed messages, and the queues and consumers that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use serde::Serialize;
use warren_http_client::model::UncleanRow;
use warren_local_cluster::Interrupts;
use warren_types::plural;

use super::risks::{self, Impact, Risk};
use super::survey::{self, Queue, Survey};
use super::{Consent, Endangered, QueueName};
use crate::{Api, Cluster, FaultError, Plan};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The reasons for which a queue's limits drop a message without storing it elsewhere.
const DROPS: [&str; 4] = ["expired", "maxlen", "delivery_limit", "unroutable"];

/// Whether a queue has lost anything. The worst verdict sorts last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The cluster reports no loss.
    NoLoss,
    /// It may have lost messages, and the drill cannot know.
    Unknown,
    /// It has lost messages.
    Lost,
}

/// The effect of a drill on an application's queue.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// The queue.
    #[serde(flatten)]
    pub queue: QueueName,
    /// Every verdict but [`Verdict::NoLoss`] fails the drill.
    pub verdict: Verdict,
    /// The observations, one phrase each.
    pub observed: Vec<String>,
}

impl Finding {
    fn add(&mut self, verdict: Verdict, observed: impl Into<String>) {
        self.verdict = self.verdict.max(verdict);
        self.observed.push(observed.into());
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.verdict {
            Verdict::NoLoss => "has no reported loss",
            Verdict::Unknown => "may have lost messages, which the drill cannot count",
            Verdict::Lost => "has lost messages",
        };
        write!(formatter, "{} {verdict}", self.queue)?;
        if self.observed.is_empty() { Ok(()) } else { write!(formatter, ": {}", self.observed.join("; ")) }
    }
}

/// The applications' queues just before the first fault.
pub(crate) struct Baseline {
    survey: Survey,
    impact: Impact,
    endangered: BTreeMap<QueueName, Endangered>,
    /// A part of the names of the drill's queues and of their links' buffers.
    own: String,
    /// The nodes on which the drill has tried to inject a fault.
    pub(crate) faulted: BTreeSet<String>,
}

impl Baseline {
    /// Refuses the drill if it endangers a queue without consent. Queues and policies may have changed since the question.
    pub(crate) fn take(cluster: &impl Cluster, plan: &Plan, own: &str, consent: &Consent) -> Result<Self, FaultError> {
        let mut survey = Survey::take(cluster)?;
        survey.queues.retain(|queue, _| !queue.name.contains(own));
        let impact = Impact::of(plan, cluster.nodes().len());
        let endangered = risks::find(&survey, &[impact]);
        let uncovered = endangered.values().filter(|queue| !consent.covers(queue));
        let uncovered: Vec<String> = uncovered.map(ToString::to_string).collect();
        if !uncovered.is_empty() {
            let queues = uncovered.join("\n  ");
            return Err(FaultError::Refused(format!(
                "the drill could now harm further queues, which need --risk-queues:\n  {queues}"
            )));
        }
        Ok(Self { survey, impact, endangered, own: own.to_owned(), faulted: BTreeSet::new() })
    }

    /// Reports on each endangered queue, and on any other that has changed. It waits for the queues to recover, until
    /// the timeout or a further interrupt.
    pub(crate) fn review(
        &self,
        api: &impl Api,
        timeout: Duration,
        interrupts: &Interrupts,
    ) -> Result<Vec<Finding>, FaultError> {
        let deadline = Instant::now() + timeout;
        let earlier_interrupts = interrupts.count();
        let now = loop {
            let now = survey::queues(api);
            let is_settled = now.as_ref().is_ok_and(|now| self.is_settled(now));
            if is_settled || Instant::now() > deadline || interrupts.count() > earlier_interrupts {
                break now?;
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        let new = now.keys().filter(|queue| !queue.name.contains(&self.own));
        let names: BTreeSet<&QueueName> = self.survey.queues.keys().chain(new).collect();
        let findings = names.into_iter().map(|name| self.judge(name, now.get(name)));
        Ok(findings.filter(|it| !it.observed.is_empty() || self.endangered.contains_key(&it.queue)).collect())
    }

    fn is_settled(&self, now: &BTreeMap<QueueName, Queue>) -> bool {
        self.survey.queues.iter().all(|(name, before)| {
            now.get(name).is_none_or(|now| {
                let is_back = now.unserved_part().is_none() || before.unserved_part().is_some();
                is_back && !self.awaits_deletion(before, now)
            })
        })
    }

    /// Whether a fault has reached the queue's leader or its clients.
    fn is_exposed(&self, queue: &Queue) -> bool {
        self.impact.disconnects_any(&self.survey, &queue.row.vhost)
            || queue.nodes().any(|node| self.faulted.contains(node))
    }

    /// The cluster keeps an auto-delete queue for a while after the node of its consumers has failed.
    fn awaits_deletion(&self, before: &Queue, now: &Queue) -> bool {
        let has_lost_consumers = !before.consumers.is_empty() && now.consumers.is_empty();
        before.auto_delete && before.row.id == now.row.id && has_lost_consumers && self.is_exposed(before)
    }

    fn has_risk(&self, name: &QueueName, risk: Risk) -> bool {
        self.endangered.get(name).is_some_and(|endangered| endangered.risks.contains(&risk))
    }

    fn judge(&self, name: &QueueName, now: Option<&Queue>) -> Finding {
        let mut finding = Finding { queue: name.clone(), verdict: Verdict::NoLoss, observed: Vec::new() };
        let mut before = self.survey.queues.get(name);
        if let Some(old) = before {
            let is_copied = self.impact.recreates_queues() && !old.is_temporary();
            if now.is_none_or(|now| now.row.id != old.row.id && !is_copied) {
                self.judge_deletion(old, &mut finding);
                before = None;
            }
        }
        let Some(now) = now else { return finding };
        let is_known =
            |takeover: &UncleanRow| before.is_some_and(|before| before.takeovers().any(|known| known == takeover));
        for takeover in now.takeovers().filter(|takeover| !is_known(takeover)) {
            finding.add(Verdict::Unknown, &takeover.says);
        }
        if let Some(before) = before {
            self.judge_service(before, now, &mut finding);
            self.judge_removals(before, now, &mut finding);
        }
        finding
    }

    fn judge_deletion(&self, before: &Queue, finding: &mut Finding) {
        let name = &finding.queue;
        let is_suspect = match before.is_temporary() || self.has_risk(name, Risk::Expires) {
            true => self.is_exposed(before),
            false => self.has_risk(name, Risk::Disk) || self.has_risk(name, Risk::SiteSwitch),
        };
        if !is_suspect {
            return finding.add(Verdict::NoLoss, "it was deleted, but not by a fault of the drill");
        }
        // Consumers may have received the messages before the queue was deleted, and publishers may have sent more.
        let held = before.row.ready + before.row.unacked;
        let verdict = if held > 0 && before.consumers.is_empty() { Verdict::Lost } else { Verdict::Unknown };
        finding.add(verdict, format!("it was deleted, and had {} before the first fault", plural(held, "message")));
    }

    fn judge_service(&self, before: &Queue, now: &Queue, finding: &mut Finding) {
        let was_cut_off = |leader: &String| self.faulted.contains(leader);
        let mut singles = before.row.parts().filter(|part| part.mirrors.is_empty());
        if let Some(node) = singles.find_map(|part| part.leader.clone().filter(was_cut_off)) {
            finding.add(Verdict::NoLoss, format!("it was unavailable during the fault of {node}"));
        }
        if let Some(part) = now.unserved_part().filter(|_| before.unserved_part().is_none()) {
            finding.add(Verdict::Unknown, format!("it is still unavailable ({})", part.why));
        }
        if self.awaits_deletion(before, now) {
            finding.add(Verdict::Unknown, "its consumers have not returned, so it is about to be deleted");
        }
        let gone = before.consumers.iter().filter(|it| !it.ack_required && !now.consumers.contains(it)).count();
        if gone > 0 && self.has_risk(&finding.queue, Risk::NoAck) && self.is_exposed(before) {
            finding.add(Verdict::Unknown, format!("{} without acknowledgements ended", plural(gone, "consumer")));
        }
    }

    fn judge_removals(&self, before: &Queue, now: &Queue, finding: &mut Finding) {
        if !self.impact.disconnects_some(&self.survey, &before.row.vhost) {
            return;
        }
        // A queue that no leader serves has no counters.
        if before.unserved_part().is_some() {
            return;
        }
        if before.is_stream() {
            return self.judge_retention(before, now, finding);
        }
        let since = |reason: &str| now.removed(reason).saturating_sub(before.removed(reason));
        for reason in DROPS.into_iter().filter(|reason| since(reason) > 0) {
            finding.add(Verdict::Lost, format!("it dropped {} ({reason})", plural(since(reason), "message")));
        }
        if since("moved") > 0 && self.has_risk(&finding.queue, Risk::Limits) {
            finding.add(Verdict::NoLoss, format!("it dead-lettered {}", plural(since("moved"), "message")));
        }
    }

    /// The cluster does not know how far a stream's consumers have read. One that had read everything before the first
    /// fault can have missed only messages that were published since.
    fn judge_retention(&self, before: &Queue, now: &Queue, finding: &mut Finding) {
        let published = now.published().saturating_sub(before.published());
        let removed = published.saturating_sub(now.row.ready);
        if removed > 0 && self.has_risk(&finding.queue, Risk::Retention) {
            let removed = plural(removed, "new message");
            finding.add(Verdict::Unknown, format!("its retention removed {removed}, which consumers may have missed"));
        }
    }
}
