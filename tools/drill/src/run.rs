//! Runs a drill: starts the load, takes the steps and fills in the report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use warren_amqp::Value;
use warren_amqp::uri::Uri;
use warren_http_client::model::{NodeLoadRow, QueueRow, UncleanRow};
use warren_load::{Counts, Gap, LoadError, Topology};
use warren_local_cluster::Interrupts;
use warren_types::plural;

use super::applications::Baseline;
use super::clients::{Clients, Endpoints, POLL_INTERVAL};
use super::cluster::{find_queue, is_in_sync};
use super::idle::{self, Idle};
use super::plan::{Load, Plan, Roles, Step, Who};
use super::recorder::Recorder;
use super::report::{Rates, Report, Thresholds, millis, uneven};
use super::{Cluster, Consent, DrillError, Evidence, Fault, FaultError, Journal, Verdict, containment};

/// How long an unused queue of a drill is kept, in milliseconds: one day. An interrupted drill
/// leaves its queue behind, and the cluster may outlive the drill.
const QUEUE_EXPIRY_MS: i32 = 86_400_000;
/// How long the catalog may take for the change that proves its majority. It doubles with each attempt,
/// because a busy machine may always need longer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(16);

/// A drill that is ready to run.
#[derive(Clone, Debug)]
pub struct Drill {
    /// Its steps and its load.
    pub plan: Plan,
    /// Prefix of the queue's name.
    pub queue_prefix: String,
    /// How long to wait for the cluster, such as for mirrors to be in sync.
    pub timeout: Duration,
    /// The pauses that fail the drill.
    pub thresholds: Thresholds,
    /// The first interrupt ends the drill.
    pub interrupts: Interrupts,
    /// The applications' queues that the drill may harm. `None` if the cluster is made for the drill, and has none.
    pub consent: Option<Consent>,
}

/// The moment at which a fault or a repair was done.
struct Change {
    at: Instant,
    /// The load's counters at that time.
    counts: Counts,
}

/// The time until all replicas were in sync.
#[derive(Clone, Copy)]
struct Recovery {
    since_last_change: Duration,
    since_first_fault: Duration,
}

/// The state of a running drill.
struct Execution<'a, C> {
    drill: &'a Drill,
    cluster: &'a mut C,
    load: Clients,
    recorder: Recorder,
    runtime: &'a Runtime,
    roles: Roles,
    topology: &'a Topology,
    queue: String,
    idle: Idle,
    log: &'a dyn Fn(&str),
    first_fault: Option<Instant>,
    last_change: Change,
    in_sync: Option<Recovery>,
    /// Messages confirmed per second.
    rates: Rates,
    /// Takeovers that may have lost messages, as reported by the cluster, by epoch.
    takeovers: BTreeMap<u64, UncleanRow>,
    /// The nodes' loads at the last [`Step::Balanced`], and the failures of all such steps.
    loads: Vec<NodeLoadRow>,
    failures: Vec<String>,
    evidence: Vec<Evidence>,
    /// The nodes that a step has ended, or whose disks it has filled. A kill may find them down.
    may_be_down: BTreeSet<String>,
    /// The applications' queues, from the first step on.
    baseline: &'a mut Option<Baseline>,
    /// Whether a cluster with applications did not recover in time. It gets no further fault.
    is_stalled: bool,
}

impl Drill {
    /// Runs the drill, and passes a description of each step to `log`. The journal gets the counters.
    ///
    /// # Errors
    /// The drill could not be carried out. What it found wrong is in the report instead.
    pub fn run(
        &self,
        cluster: &mut impl Cluster,
        runtime: &Runtime,
        log: &dyn Fn(&str),
        journal: Option<Arc<Journal>>,
    ) -> Result<Report, DrillError> {
        let mut baseline = None;
        let result = self.execute(cluster, runtime, log, journal, &mut baseline);
        // The repair comes before anything that could wait for the cluster.
        let mut failures = cluster.repair();
        let mut findings = Vec::new();
        if let Some(baseline) = baseline {
            match baseline.review(cluster, self.timeout, &self.interrupts) {
                Ok(reviewed) => findings = reviewed,
                Err(error) => {
                    failures.push(format!("the drill cannot know whether applications have lost messages: {error}"));
                }
            }
        }
        for finding in &findings {
            match finding.verdict {
                Verdict::NoLoss => log(&finding.to_string()),
                Verdict::Unknown | Verdict::Lost => failures.push(finding.to_string()),
            }
        }
        let bugs = cluster.bugs();
        let error = match result {
            Ok(mut report) => {
                report.applications = findings;
                report.failures.extend(failures.into_iter().chain(bugs));
                report.passed = report.failures.is_empty();
                return Ok(report);
            }
            Err(error) => error,
        };
        for failure in &failures {
            log(failure);
        }
        Err(match error {
            error if error.is_interrupt() => DrillError::Interrupted,
            error if bugs.is_empty() => error,
            error => DrillError::Violation(format!("{}; {error}", bugs.join("; "))),
        })
    }

    fn execute(
        &self,
        cluster: &mut impl Cluster,
        runtime: &Runtime,
        log: &dyn Fn(&str),
        journal: Option<Arc<Journal>>,
        baseline: &mut Option<Baseline>,
    ) -> Result<Report, DrillError> {
        let run: u32 = rand::random();
        let prefix = format!("{}-{run:08x}", self.queue_prefix);
        let mut arguments = vec![("x-expires".to_owned(), Value::I32(QUEUE_EXPIRY_MS))];
        arguments.extend(containment::queue_arguments(&prefix));
        let Load { groups, partitions, .. } = self.plan.load;
        if groups.is_some() {
            arguments.push(("x-message-groups".to_owned(), Value::Bool(true)));
        }
        if let Some(count) = partitions {
            arguments.push(("x-partitions".to_owned(), Value::I32(count.get().into())));
        }
        let mut topology =
            Topology { prefix, queues: 1 + self.plan.load.extra_queues as usize, durable: true, arguments };
        cluster.prepare(&self.plan, &mut topology)?;
        let queue = topology.queue_of(0).to_string();
        let uri = self.until("a node that accepts clients", || cluster.serving_uri())?;
        self.request(runtime, "the queue to be declared", topology.declare(&uri))?;
        if self.plan.queues > 0 {
            log(&format!("declaring {}", plural(self.plan.queues, "idle queue")));
        }
        let mut nodes: Vec<_> = cluster.nodes().into_iter().filter(|(name, _)| !cluster.is_witness(name)).collect();
        if self.plan.resizes() {
            // Clients use only the nodes that are there from start to end.
            nodes.truncate(self.plan.sizes().min().unwrap_or_default());
        }
        let uris: Vec<Uri> = nodes.iter().map(|(_, uri)| uri.clone()).collect();
        let idle = Idle::declare(&topology, self.plan.queues, &uris, runtime)?;
        let (begun, roles) = self.until("a leader with in-sync mirrors", || roles(cluster, &queue))?;
        if roles.mirrors.is_empty() {
            let reason = format!("{queue} has no mirror to fail over to; name a policy with more replicas");
            return Err(FaultError::Refused(reason).into());
        }
        if let Some(step) = roles.inapplicable(&self.plan.step) {
            self.request(runtime, "the queue to be deleted", topology.delete(&uri))?;
            return Err(DrillError::NoMatchingNode(step.describe(&Roles::unknown())));
        }
        let only_leader = self.until("every node to report whether it accepts clients", || {
            let takes = nodes.iter().map(|(name, _)| cluster.accepts_clients(name));
            takes.collect::<Result<Vec<_>, _>>().ok().map(|takes| takes.contains(&false))
        })?;
        let admitted = cluster.admit(&self.plan, &roles, &topology);
        if matches!(admitted, Err(FaultError::Refused(_))) {
            self.request(runtime, "the queue to be deleted", topology.delete(&uri))?;
        }
        let endpoints = Endpoints::new(&self.plan, &roles, nodes, only_leader, admitted?);
        let mut report = Report {
            drill: self.plan.name.clone(),
            queue: queue.clone(),
            roles: roles.clone(),
            steady: !endpoints.steady.is_empty(),
            is_linked: endpoints.far.is_some(),
            switches_sites: self.plan.switches_sites(),
            epoch_before: begun.epoch,
            ..Report::default()
        };
        log(&format!("{queue} is led by {} and mirrored on {}", roles.leader, roles.mirrors.join(" and ")));

        let load = Clients::start(&self.plan.load, self.timeout, runtime, run, &topology, &endpoints, &self.interrupts);
        let recorder = Recorder::begin(&load.shared, journal);
        let mut execution = Execution {
            drill: self,
            cluster,
            load,
            recorder,
            runtime,
            roles,
            topology: &topology,
            queue,
            idle,
            log,
            first_fault: None,
            last_change: Change { at: Instant::now(), counts: Counts::default() },
            in_sync: None,
            rates: Rates::default(),
            takeovers: BTreeMap::new(),
            loads: Vec::new(),
            failures: Vec::new(),
            evidence: Vec::new(),
            may_be_down: BTreeSet::new(),
            baseline,
            is_stalled: false,
        };
        if let Err(error) = execution.steps() {
            // Waiting for the clients would delay the repair.
            execution.load.abort();
            execution.recorder.end();
            return Err(error);
        }
        execution.poll_queue();
        report.evidence = std::mem::take(&mut execution.evidence);
        let Execution { cluster, load, recorder, in_sync, rates, takeovers, queue, loads, failures, .. } = execution;
        report.nodes = loads;
        report.failures = failures;
        report.confirmed_per_second = rates;
        let gaps = load.gaps.clone();
        let now = load.shared.now();
        let longest = |gaps: &[Arc<Gap>]| gaps.iter().map(|gap| millis(gap.longest(now))).max().unwrap_or_default();
        report.longest_confirm_gap_ms = longest(&gaps.confirms);
        report.longest_confirm_gap_of_hurt_client_ms = millis(gaps.affected_confirms.longest(now));
        report.longest_delivery_gap_ms = longest(&gaps.deliveries);
        let has_messages = |queue: String| {
            find_queue(cluster, &queue).is_none_or(|row| row.state != "running" || row.ready + row.unacked > 0)
        };
        // Messages on a link, or at its other end, are in no queue here.
        let is_left = || report.is_linked || queue_names(&topology).any(has_messages);
        let done = load.stop(self.timeout, runtime, is_left);
        report.watch = recorder.end();
        let done = done?;
        let ended = find_queue(cluster, &queue);
        report.leader = ended.as_ref().and_then(|row| row.leader.clone());
        report.epoch_after = ended.as_ref().map_or(0, |row| row.epoch);
        report.back_in_sync_ms = in_sync.map(|recovery| millis(recovery.since_last_change));
        report.back_in_sync_since_fault_ms = in_sync.map(|recovery| millis(recovery.since_first_fault));
        report.most_memory = cluster.nodes().iter().filter_map(|(name, _)| cluster.peak_memory(name)).max();
        report.takeovers = takeovers.into_values().collect();
        report.count(&done, self.plan.load.size);
        report.evaluate(&done.published, self.timeout, self.thresholds);
        let uri = self.until("a node that accepts clients", || cluster.serving_uri())?;
        self.request(runtime, "the queue to be deleted", topology.delete(&uri))?;
        Ok(report)
    }

    /// Runs a request that changes the catalog. Without a majority, a node does not reply to it.
    fn request(
        &self,
        runtime: &Runtime,
        what: &'static str,
        request: impl Future<Output = Result<(), LoadError>>,
    ) -> Result<(), DrillError> {
        let reply = runtime.block_on(async { tokio::time::timeout(self.timeout, request).await });
        Ok(reply.map_err(|_| DrillError::Timeout { what, timeout: self.timeout })??)
    }

    fn until<T>(&self, what: &'static str, mut check: impl FnMut() -> Option<T>) -> Result<T, DrillError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            match check() {
                Some(found) => return Ok(found),
                None if self.interrupts.count() > 0 => return Err(DrillError::Interrupted),
                None if Instant::now() > deadline => {
                    return Err(DrillError::Timeout { what, timeout: self.timeout });
                }
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

/// The queues under load.
fn queue_names(topology: &Topology) -> impl Iterator<Item = String> {
    (0..topology.queues).map(|nth| topology.queue_of(nth).to_string())
}

/// The queue and its nodes' roles, once it has a leader and all its mirrors are in sync.
fn roles(cluster: &impl Cluster, queue: &str) -> Option<(QueueRow, Roles)> {
    let row = find_queue(cluster, queue)?;
    // Nodes that have just started may still become mirrors. A cluster that is whole adds none.
    let has_all_mirrors = !row.mirrors.is_empty() || cluster.is_whole() == Some(true);
    let leader = row.leader.clone().filter(|_| has_all_mirrors && is_in_sync(&row))?;
    let nodes = cluster.nodes();
    let raft_leader = nodes.iter().find_map(|(name, _)| cluster.raft_leader(name).ok().flatten())?;
    let holds = |name: &String| *name == leader || row.mirrors.contains(name);
    let others = nodes.into_iter().map(|(name, _)| name).filter(|name| !holds(name)).collect();
    Some((row.clone(), Roles { leader, mirrors: row.mirrors, others, raft_leader }))
}

impl<C: Cluster> Execution<'_, C> {
    fn steps(&mut self) -> Result<(), DrillError> {
        let load = &self.load;
        self.drill.until("the first delivery", || load.flows().then_some(()))?;
        let begun = load.shared.counts();
        self.load.wait(self.drill.plan.load.before.get())?;
        self.rates.before = self.load.shared.counts().confirmed_per_second(&begun);
        if let Some(consent) = &self.drill.consent {
            *self.baseline = Some(Baseline::take(self.cluster, &self.drill.plan, &self.topology.prefix, consent)?);
        }
        self.load.restart_gaps();
        for step in &self.drill.plan.step {
            self.step(step)?;
            if self.is_stalled {
                self.failures.extend(self.cluster.repair());
                break;
            }
        }
        let done = self.load.shared.counts();
        self.load.wait(self.drill.plan.load.after.get())?;
        self.rates.after = self.load.shared.counts().confirmed_per_second(&done);
        Ok(())
    }

    fn step(&mut self, step: &Step) -> Result<(), DrillError> {
        let what = step.describe(&self.roles);
        (self.log)(&what);
        if !matches!(step, Step::Wait { .. } | Step::InSync {} | Step::Balanced { .. }) {
            self.recorder.mark(&what);
        }
        match step {
            Step::Kill { nodes } => self.each(*nodes, Fault::Kill),
            Step::Stop { nodes } => self.each(*nodes, Fault::Stop),
            Step::Start { nodes } => self.each(*nodes, Fault::Start),
            Step::Freeze { nodes } => self.each(*nodes, Fault::Freeze),
            Step::Thaw { nodes } => self.each(*nodes, Fault::Thaw),
            Step::Wipe { nodes } => self.each(*nodes, Fault::Wipe),
            Step::Tear { nodes } => self.each(*nodes, Fault::Tear),
            Step::Fill { nodes } => self.each(*nodes, Fault::Fill),
            Step::Free { nodes } => self.each(*nodes, Fault::Free),
            Step::Drain { nodes } => self.each(*nodes, Fault::Drain),
            Step::Undrain { nodes } => self.each(*nodes, Fault::Undrain),
            Step::Rebalance { replicas: false } => self.inject(&[Fault::Rebalance]),
            Step::Rebalance { replicas: true } => self.inject(&[Fault::RebalanceReplicas]),
            Step::Grow { to } => self.inject(&[Fault::Grow(*to)]),
            Step::Shrink { to } => self.inject(&[Fault::Shrink(*to)]),
            Step::Balanced { within_percent } => {
                self.loads = self.cluster.balance()?.nodes;
                self.loads.retain(|node| !self.cluster.is_witness(&node.name));
                self.failures.extend(uneven(&self.loads, *within_percent));
                Ok(())
            }
            Step::Jump { nodes, seconds } => self.each(*nodes, |node| Fault::Jump(node, *seconds)),
            Step::Slow { nodes, delay, loss_percent } => {
                self.each(*nodes, |node| Fault::Slow(node, delay.get(), *loss_percent))
            }
            Step::Lose { nodes, percent } => self.each(*nodes, |node| Fault::Lose(node, *percent)),
            Step::Cut { from, to, one_way } => self.cut(*from, *to, *one_way),
            Step::Heal {} => self.inject(&[Fault::Heal]),
            Step::Flap { from, to, times, every } => {
                for _ in 0..*times {
                    self.cut(*from, *to, false)?;
                    self.load.wait(every.get())?;
                    self.inject(&[Fault::Heal])?;
                    self.load.wait(every.get())?;
                }
                Ok(())
            }
            Step::Roll {} => {
                for node in self.roles.of(Who::All) {
                    self.recorder.mark(&format!("restart {node}"));
                    self.inject(&[Fault::Stop(node.clone())])?;
                    self.inject(&[Fault::Start(node)])?;
                    self.in_sync()?;
                    if self.is_stalled {
                        break;
                    }
                }
                Ok(())
            }
            Step::HandOver { to } => self.each(*to, Fault::HandOver),
            Step::Switchover { to } => self.each(*to, Fault::Switchover),
            Step::TakeOver {} => self.inject(&[Fault::TakeOver]),
            Step::GiveBack {} => self.inject(&[Fault::GiveBack]),
            Step::Watch { time } => self.inject(&[Fault::Watch(time.get())]),
            Step::Publish { messages } => self.load.publish(*messages, self.runtime),
            Step::Wait { time } => self.load.wait(time.get()),
            Step::InSync {} => self.in_sync(),
        }
    }

    fn each(&mut self, who: Who, fault: impl Fn(String) -> Fault) -> Result<(), DrillError> {
        self.inject(&self.roles.of(who).into_iter().map(fault).collect::<Vec<_>>())
    }

    fn cut(&mut self, from: Who, to: Who, one_way: bool) -> Result<(), DrillError> {
        if self.cluster.isolates() && to == Who::All && !one_way {
            return self.each(from, Fault::Isolate);
        }
        let from = self.roles.of(from);
        let to = self.roles.of(to);
        let mut cuts = Vec::new();
        for one in &from {
            for other in &to {
                if one == other {
                    continue;
                }
                cuts.push(Fault::Cut(one.clone(), other.clone()));
                if !one_way {
                    cuts.push(Fault::Cut(other.clone(), one.clone()));
                }
            }
        }
        self.inject(&cuts)
    }

    fn inject(&mut self, faults: &[Fault]) -> Result<(), DrillError> {
        self.first_fault.get_or_insert_with(Instant::now);
        if let Some(baseline) = self.baseline.as_mut() {
            baseline.faulted.extend(faults.iter().filter_map(Fault::node_down).map(str::to_owned));
        }
        let results = self.cluster.inject(faults);
        self.last_change = Change { at: Instant::now(), counts: self.load.shared.counts() };
        // One repair of the network may be several repairs of nodes.
        for (fault, result) in faults.iter().cycle().zip(results) {
            let evidence = match (fault, result) {
                (Fault::Kill(node), Err(FaultError::NotRunning(_))) if self.may_be_down.contains(node) => {
                    Evidence { fault: fault.to_string(), observed: "an earlier fault has ended the process".to_owned() }
                }
                (_, Err(error @ FaultError::NotRunning(_))) => {
                    return Err(FaultError::NoEffect { fault: fault.to_string(), observed: error.to_string() }.into());
                }
                (_, result) => result?,
            };
            match fault {
                Fault::Kill(node) | Fault::Stop(node) | Fault::Fill(node) => {
                    self.may_be_down.insert(node.clone());
                }
                Fault::Start(node) => {
                    self.may_be_down.remove(node);
                }
                _ => {}
            }
            (self.log)(&format!("  {evidence}"));
            self.evidence.push(evidence);
        }
        Ok(())
    }

    /// The queue at the moment. It reports only its last takeover, so each one is recorded here.
    fn poll_queue(&mut self) -> Option<QueueRow> {
        let row = find_queue(self.cluster, &self.queue)?;
        if let Some(takeover) = &row.unclean {
            self.takeovers.insert(takeover.epoch, takeover.clone());
        }
        Some(row)
    }

    fn is_queue_in_sync(&mut self) -> bool {
        self.poll_queue().is_some_and(|row| row.parts().all(|part| part.leader.is_some()) && is_in_sync(&row))
    }

    /// Whether the catalog can be changed. Without a majority, nodes keep reporting the last in-sync sets.
    fn has_majority(&self, timeout: Duration) -> bool {
        if let Some(is_whole) = self.cluster.is_whole() {
            return is_whole;
        }
        let probe = Topology { prefix: format!("{}-probe", self.topology.prefix), queues: 1, ..self.topology.clone() };
        self.cluster.serving_uri().is_some_and(|uri| {
            let change = async { probe.declare(&uri).await.is_ok() && probe.delete(&uri).await.is_ok() };
            self.runtime.block_on(async { tokio::time::timeout(timeout, change).await }).unwrap_or(false)
        })
    }

    /// Waits until all replicas are in sync. If that takes too long, the report says so.
    fn in_sync(&mut self) -> Result<(), DrillError> {
        self.in_sync = None;
        let begun = Instant::now();
        let mut probe_timeout = PROBE_TIMEOUT;
        let mut others = self.idle.samples();
        others.extend(queue_names(self.topology).skip(1));
        while begun.elapsed() < self.drill.timeout {
            self.load.wait(POLL_INTERVAL)?;
            if !self.is_queue_in_sync() || !idle::are_in_sync(self.cluster, &mut others) {
                continue;
            }
            let since_first_fault = self.first_fault.map_or(Duration::ZERO, |fault| fault.elapsed());
            let since_last_change = self.last_change.at.elapsed();
            let rate = self.load.shared.counts().confirmed_per_second(&self.last_change.counts);
            if self.has_majority(probe_timeout) && self.is_queue_in_sync() {
                self.in_sync = Some(Recovery { since_last_change, since_first_fault });
                self.rates.catching_up = Some(rate);
                self.recorder.mark("all in sync");
                (self.log)("all replicas are in sync");
                return Ok(());
            }
            probe_timeout = MAX_PROBE_TIMEOUT.min(probe_timeout * 2);
        }
        self.is_stalled = self.drill.consent.is_some();
        Ok(())
    }
}
