//! The checks after every step, after every repair, and at the end of a run.

use std::sync::Arc;
use std::time::Duration;

use serde::de::IgnoredAny;
use serde_json::Value;
use warren_http_client::encode;
use warren_http_client::model::{BalanceView, IncidentsView};
use warren_local_cluster::{Node, process};
use warren_types::plural;

use super::goals::Goal;
use super::operations::{Backlog, Backup};
use super::run::{Run, definitions};
use super::site::{Site, supports};
use super::workload::{Clients, Flow, Running};
use super::{Chaos, Topology};
use crate::local::{PeakMemory, files, last_rebalance, memory};
use crate::{Cluster, DrillError, Evidence, Fault, Local};

/// The resources of a node, and how far each may stay above its baseline: caches, memtables and the current segment.
const RESOURCES: [Resource; 3] = [
    Resource { unit: "open files", slack: 64 },
    Resource { unit: "MiB of memory", slack: 192 },
    Resource { unit: "MiB on disk", slack: 96 },
];

/// After a takeover, Kafka transactions that were open block their readers for this long.
const ORPHAN_TIMEOUT: Duration = Duration::from_mins(2);
/// Parts of log lines that indicate a bug unless a disk was faulty.
const DISK_ERRORS: [&str; 4] = ["restarting the node", "data directory is outdated", "is corrupt", "are damaged"];

/// The reasons for which a message may leave a queue that a flow defines.
const REQUESTED_EXITS: [&str; 4] = ["acknowledged", "moved", "obsolete", "repeated"];

struct Resource {
    unit: &'static str,
    /// How far its use may stay above the baseline.
    slack: u64,
}

/// The highest use of each of the [`RESOURCES`] by any node.
pub(super) type Usage = [u64; 3];

fn usage(node: &Node) -> Usage {
    let descriptors =
        process::running(node).and_then(|pid| std::fs::read_dir(format!("/proc/{}/fd", pid.as_raw_pid())).ok());
    let disk: u64 = files(&node.config.node.data).iter().map(|(_, length)| length).sum();
    [descriptors.map_or(0, Iterator::count) as u64, memory(node, "RssAnon:").unwrap_or(0) >> 20, disk >> 20]
}

fn check_ledgers(flows: &[Arc<Running>]) -> Result<(), DrillError> {
    for running in flows {
        if let Some(violation) = running.ledger.lock().violations().first() {
            return Err(DrillError::Violation(format!("{}: {violation}", running.flow.name)));
        }
    }
    Ok(())
}

impl Chaos {
    fn check_memory(&self, site: &Site) -> Result<(), DrillError> {
        match site.local.highest_memory().zip(self.memory_limit) {
            Some((PeakMemory { bytes, node }, limit)) if bytes > limit => {
                Err(DrillError::Violation(format!("{node} has used {} MiB of {} MiB", bytes >> 20, limit >> 20)))
            }
            _ => Ok(()),
        }
    }

    /// Starts an empty cluster of one node with these further options, and declares the flows' objects.
    pub(super) fn restore_target<'a>(
        &self,
        flows: impl IntoIterator<Item = &'a Flow>,
        settings: &[(String, String)],
    ) -> Result<Site, DrillError> {
        let mut setup = self.plain_setup(1);
        setup.settings.extend_from_slice(settings);
        let site = Site::new(Local::set_up(setup, self.say)?, self.say);
        let file = definitions(flows);
        self.await_value("the definitions of the restore", || {
            site.client(0).post::<IgnoredAny>("/api/definitions", &file).map_err(|it| it.to_string())
        })?;
        Ok(site)
    }

    /// Waits until `lacks` has nothing to report for any flow.
    pub(super) fn await_flows(
        &self,
        what: &str,
        flows: &[Arc<Running>],
        lacks: impl Fn(&Running) -> Option<String>,
    ) -> Result<(), DrillError> {
        let describe = |running: &Arc<Running>| {
            let lack = lacks(running)?;
            let error = running.last_error.lock().clone();
            Some(format!("{}: {lack} (last error: {})", running.flow.name, error.as_deref().unwrap_or("none")))
        };
        self.eventually(what, || {
            check_ledgers(flows)?;
            let lacking: Vec<String> = flows.iter().filter_map(describe).collect();
            Ok(if lacking.is_empty() { Ok(()) } else { Err(lacking.join("; ")) })
        })
    }
}

impl Site {
    /// Takes the next step towards a healthy cluster, as an operator would. The inner error says what is missing.
    fn recover(&mut self, is_current: bool) -> Result<Result<(), String>, DrillError> {
        self.check_exits()?;
        let exited = self.exited();
        // A node that has not joined yet is missing from the list too, but only a removed one stops.
        let is_unlisted = |name: &String| {
            let view: Result<BalanceView, _> = self.client(0).get("/api/balance", &[]);
            view.is_ok_and(|view| view.nodes.iter().all(|node| node.name != *name))
        };
        let removed = exited.iter().find(|node| self.is_leaving(node) && is_unlisted(node)).cloned();
        for node in exited.iter().filter(|node| removed.as_ref() != Some(*node)).cloned() {
            // A node refuses to start from a corrupt database, and the remedy is a new disk.
            if self.damaged.as_ref() == Some(&node) && !self.is_leaving(&node) {
                self.inject(&[Fault::Wipe(node.clone())])?;
                self.damaged = None;
            }
            if self.faulty_disks.contains(&node) {
                self.inject(&[Fault::Start(node)])?;
            }
        }
        if self.has_commands() {
            return Ok(Err("a command has not ended".to_owned()));
        }
        if let Err(state) = self.confirm_operations(|goal| matches!(goal, Goal::Drained(_))) {
            return Ok(Err(state));
        }
        if let Some(node) = self.drained.first().cloned() {
            let undrained = if self.is_leaving(&node) { Ok(()) } else { self.run(&["node", "undrain", &node]) };
            if undrained.is_err() {
                return Ok(undrained);
            }
            self.drained.remove(&node);
        }
        if self.is_shrinking {
            let last = self.node(self.nodes().len() - 1).name.clone();
            if removed.is_some() {
                // Its log is about to be deleted.
                self.check_logs()?;
                self.local.discard_last()?;
                let observed = "the node has exited, and is no longer a member".to_owned();
                self.record(Evidence { fault: format!("decommission {last}"), observed });
                self.is_shrinking = false;
            } else {
                let requested = self.run(&["node", "decommission", &last, "--timeout", "2s"]);
                return Ok(requested.and(Err(format!("{last} has not left"))));
            }
        }
        if is_current && let Err(state) = self.review_incidents()? {
            return Ok(Err(state));
        }
        let is_ready = |node: &Node| {
            let client = warren_http_client::Client::with_timeout(node.target(), self.local.setup().timeout);
            client.get::<IgnoredAny>("/api/nodes", &[]).map(drop).map_err(|error| format!("{}: {error}", node.name))
        };
        Ok(self.nodes().iter().try_for_each(is_ready).and_then(|()| self.run(&["status", "--strict"])))
    }

    /// Acknowledges the expected incidents. The inner error says why some may be missing.
    fn review_incidents(&mut self) -> Result<Result<(), String>, DrillError> {
        let client = self.client(0);
        let view: IncidentsView = match client.get("/api/incidents", &[]) {
            Ok(view) => view,
            Err(error) => return Ok(Err(error.to_string())),
        };
        for incident in view.incidents {
            // After a crash of all nodes, a leader can remove a mirror before that is elected for its longer log (§5.2). The
            // mirror cannot know that its last entries were never confirmed. The ledgers do.
            let is_expected = self.was_damaged || incident.text.contains("possibly committed");
            let is_of_victim = self.victims.explain(&incident);
            if !is_of_victim.unwrap_or(is_expected) {
                let node = incident.node;
                let kind = incident.kind;
                let text = incident.text;
                return Err(DrillError::Violation(format!(
                    "{node} reports an incident without damage: {kind}: {text}"
                )));
            }
            let _ = client.delete::<IgnoredAny>(&format!("/api/incidents/{}", encode(&incident.id)), &[]);
            if is_of_victim.is_some() {
                let observed = format!("{} reports an incident: {}", incident.node, incident.text);
                self.record(Evidence { fault: "lost or damaged object".to_owned(), observed });
            }
        }
        Ok(view.unanswered.first().map_or(Ok(()), |node| Err(format!("{node} does not report its incidents"))))
    }

    /// The evidence that a node has the state of a backlog on disk.
    pub(super) fn spilled(&self) -> Result<Evidence, String> {
        let of_node = |index: usize| {
            let metrics = std::io::read_to_string(self.client(index).stream("/metrics", &[]).ok()?).ok()?;
            let line = metrics.lines().find(|line| line.starts_with("warren_memory_spilled_bytes"))?;
            let bytes = line.rsplit(' ').next()?.parse::<u64>().ok().filter(|bytes| *bytes > 0)?;
            Some(format!("{} has {bytes} bytes of state on disk", self.node(index).name))
        };
        let observed = (0..self.nodes().len()).find_map(of_node).ok_or("no node has state on disk")?;
        Ok(Evidence { fault: "spill".to_owned(), observed })
    }

    fn check_definitions(&self) -> Result<(), String> {
        let exists =
            |path: &String| self.client(0).get::<IgnoredAny>(path, &[]).map_err(|error| format!("{path}: {error}"));
        self.definitions.iter().try_for_each(|path| exists(path).map(drop))
    }

    /// Notes the state that later operations must change.
    fn note_state(&mut self, is_current: bool) -> Result<(), String> {
        self.was_standby = self.is_standby()?;
        if is_current {
            let view = self.client(0).get("/api/balance", &[]).map_err(|error| error.to_string())?;
            self.last_rebalance = last_rebalance(&view);
        }
        Ok(())
    }

    pub(super) fn check_logs(&self) -> Result<(), DrillError> {
        if let Some(bug) = self.local.bugs().into_iter().next() {
            return Err(DrillError::Violation(bug));
        }
        if self.had_faulty_disk {
            return Ok(());
        }
        let is_failure = |line: &&str| DISK_ERRORS.iter().any(|part| line.contains(part));
        for node in self.nodes() {
            if let Some(line) = self.local.log(node).lines().find(is_failure) {
                return Err(DrillError::Violation(format!("{}: {line}", node.name)));
            }
        }
        Ok(())
    }

    /// Checks that messages have left the flows' queues only for reasons that their clients gave. The ledgers cannot see
    /// the removal of a message that arrives anyway, such as a dead letter that was moved twice.
    fn check_exits_of_messages(&self, flows: &[Arc<Running>]) -> Result<Result<(), String>, DrillError> {
        let queues: Vec<Value> = match self.client(0).get("/api/queues", &[]) {
            Ok(queues) => queues,
            Err(error) => return Ok(Err(error.to_string())),
        };
        let declared = flows.iter().flat_map(|running| &running.flow.definitions);
        let names: Vec<&Value> =
            declared.filter(|(section, _)| *section == "queues").map(|(_, it)| &it["name"]).collect();
        for queue in queues.iter().filter(|queue| names.contains(&&queue["name"])) {
            let mut removed = queue["messages_removed"].as_object().into_iter().flatten();
            if let Some((reason, count)) = removed.find(|(reason, _)| !REQUESTED_EXITS.contains(&reason.as_str())) {
                return Err(DrillError::Violation(format!("{} has removed {count} as '{reason}'", queue["name"])));
            }
        }
        Ok(Ok(()))
    }

    /// Deletes the queues that clients can see.
    fn delete_queues(&self) {
        let client = self.client(0);
        for queue in client.get::<Vec<Value>>("/api/queues", &[]).unwrap_or_default() {
            let [vhost, name] = ["vhost", "name"].map(|key| encode(queue[key].as_str().unwrap_or_default()));
            // A standby refuses, and follows the active site.
            let _ = client.delete::<IgnoredAny>(&format!("/api/queues/{vhost}/{name}"), &[]);
        }
    }
}

impl Run<'_> {
    pub(super) fn check_safety(&self) -> Result<(), DrillError> {
        for site in &self.sites {
            site.check_logs()?;
            site.check_exits()?;
        }
        for site in &self.sites {
            self.chaos.check_memory(site)?;
        }
        if let Some(archive) = &self.archive {
            archive.check()?;
        }
        check_ledgers(&self.flows)
    }

    pub(super) fn await_flows(&self, what: &str, lacks: impl Fn(&Running) -> Option<String>) -> Result<(), DrillError> {
        self.chaos.await_flows(what, &self.flows, lacks)
    }

    /// Whether all nodes have incidents and verification, which release 0.3.0 lacks.
    fn is_current(&self) -> bool {
        let mut programs: Vec<_> =
            self.sites.iter().flat_map(|site| site.nodes().iter().map(|node| site.local.program(&node.name))).collect();
        programs.dedup();
        programs.iter().all(|program| supports(program, &["queues", "verify"]))
    }

    /// Ends all faults, and waits until every site is healthy, has repaired all damage, shows the effects of all
    /// operations, and has all its definitions.
    pub(super) fn settle(&mut self) -> Result<(), DrillError> {
        self.heal()?;
        let chaos = self.chaos;
        let is_current = self.is_current();
        self.await_health(is_current)?;
        for index in 0..self.sites.len() {
            if is_current && self.sites[index].damaged.is_some() {
                self.sites[index].begin_verification()?;
                self.await_health(is_current)?;
            }
        }
        // Each wait has its own deadline, because a repeated operation can move all queues.
        for index in 0..self.sites.len() {
            while !self.sites[index].operations.is_empty() {
                let left = self.sites[index].operations.len();
                chaos.eventually("the effect of an operation", || {
                    let state = self.sites[index].confirm_operations(|_| true);
                    if self.sites[index].operations.len() < left {
                        return Ok(Ok(()));
                    }
                    // An interrupted takeover leaves both sites passive.
                    Ok(state.and(self.complete_switchover()))
                })?;
                self.await_health(is_current)?;
            }
        }
        for site in &mut self.sites {
            chaos.eventually("an acknowledged definition", || Ok(site.check_definitions()))?;
            if site.definitions.len() > site.observed_definitions {
                let observed = format!("all {} exist", plural(site.definitions.len(), "acknowledged definition"));
                site.record(Evidence { fault: "declare and import".to_owned(), observed });
            }
            site.observed_definitions = site.definitions.len();
            chaos.eventually("the state before the next operations", || Ok(site.note_state(is_current)))?;
            chaos.eventually("the counters of the queues", || site.check_exits_of_messages(&self.flows))?;
            site.faulty_disks.clear();
            site.damaged = None;
            site.is_applying = false;
        }
        self.publish_endpoints();
        self.settle_archive()
    }

    fn await_health(&mut self, is_current: bool) -> Result<(), DrillError> {
        self.chaos.eventually("a healthy cluster", || {
            let mut state = Ok(());
            // The health of one site depends on the other, so both must make progress.
            for site in &mut self.sites {
                let mut recovered = site.recover(is_current)?;
                if recovered.is_ok() {
                    recovered = site.continue_verification()?;
                }
                state = state.and(recovered);
            }
            Ok(self.complete_switchover().and(state))
        })
    }

    /// Waits for the backups. If faults have made all of them fail, it takes another one.
    fn await_backups(&mut self) -> Result<(), DrillError> {
        let started = self.backups.len();
        // A backup reads the offloaded messages from the bucket.
        let reading_time = self.archive.as_ref().map_or(Duration::ZERO, |archive| archive.reading_time());
        let chaos = Chaos { timeout: self.chaos.timeout + reading_time, ..self.chaos.clone() };
        chaos.eventually("a complete backup", || {
            if self.backups.iter_mut().any(|backup| matches!(backup.command.try_wait(), Ok(None))) {
                return Ok(Err("one has not ended".to_owned()));
            }
            if started == 0 || self.backups.iter_mut().any(Backup::is_complete) || self.sites[0].was_standby {
                return Ok(Ok(()));
            }
            self.back_up(0)?;
            Ok(Err("all have failed; commands.log has the errors".to_owned()))
        })
    }

    /// Repeats a switchover that a fault has interrupted, which leaves both sites passive.
    fn complete_switchover(&mut self) -> Result<(), String> {
        let is_operating = self.sites.iter_mut().any(Site::has_commands);
        let [east, west] = &self.sites[..] else { return Ok(()) };
        if self.schedule.topology != Topology::Standby || is_operating {
            return Ok(());
        }
        for (site, other) in [(east, west), (west, east)] {
            let view: Value = site.client(0).get("/api/standby", &[]).map_err(|error| error.to_string())?;
            if view["role"] == "stepped-down" {
                return other.run(&["standby", "take-over"]).and(Err("a site has stepped down".to_owned()));
            }
        }
        Ok(())
    }

    pub(super) fn usage(&self) -> Usage {
        let all = self.sites.iter().flat_map(Site::nodes).map(usage);
        all.fold(Usage::default(), |most, usage| std::array::from_fn(|index| most[index].max(usage[index])))
    }

    /// The final checks.
    pub(super) fn finish(&mut self, baseline: &Usage) -> Result<(), DrillError> {
        self.settle()?;
        self.await_backups()?;
        let restore = self.restore_archive()?;
        for running in &self.flows {
            running.begin_drain();
        }
        let orphans = if self.schedule.topology == Topology::Standby { ORPHAN_TIMEOUT } else { Duration::ZERO };
        let chaos = Chaos { timeout: self.chaos.timeout + orphans, ..self.chaos.clone() };
        chaos.await_flows("all confirmed messages", &self.flows, Running::undrained)?;
        self.clients.stop();
        if self.is_current() {
            for site in &mut self.sites {
                site.begin_verification()?;
                self.chaos.eventually("equal replicas", || site.continue_verification())?;
                self.chaos.eventually("the incidents", || site.review_incidents())?;
            }
        } else {
            self.skipped.insert("verification and incidents".to_owned(), "the nodes' release lacks them".to_owned());
        }
        self.check_archive(restore)?;
        self.check_restore()?;
        self.chaos.eventually("resources to be released", || {
            self.sites.iter().for_each(Site::delete_queues);
            let usage = self.usage();
            for (index, Resource { unit, slack }) in RESOURCES.into_iter().enumerate() {
                let now = usage[index];
                let before = baseline[index];
                if now > before + slack {
                    return Ok(Err(format!("{now} {unit}, {before} before")));
                }
            }
            Ok(Ok(()))
        })?;
        for site in &mut self.sites {
            if let Some(PeakMemory { bytes, node }) = site.local.highest_memory() {
                let observed = format!("{node} had the highest peak, {} MiB", bytes >> 20);
                site.record(Evidence { fault: "memory".to_owned(), observed });
            }
        }
        self.check_safety()
    }

    /// Restores the last complete backup into a new cluster, which must have the backlogs of that time.
    fn check_restore(&mut self) -> Result<(), DrillError> {
        self.backups.retain_mut(Backup::is_complete);
        let Some(mut backup) = self.backups.pop() else { return Ok(()) };
        let mut flows = Vec::new();
        for Backlog { flow, mut ledger } in std::mem::take(&mut backup.backlogs) {
            let original = &self.flows[flow];
            ledger.extend_to(original.ledger.lock().published());
            flows.push(Running::new(original.flow.clone(), ledger));
        }
        let site = self.chaos.restore_target(flows.iter().map(|it| &it.flow), &[])?;
        let directory = backup.directory.to_string_lossy();
        let mut clients = Clients::new(&self.chaos.runtime, 0);
        clients.connect_to(site.endpoints(0));
        for running in &flows {
            // The policies name nodes that this cluster lacks.
            let restore = ["restore", &directory, "--messages-only", "--queue", &running.flow.name];
            site.run(&restore).map_err(DrillError::Violation)?;
            clients.read(running);
        }
        self.chaos.await_flows("the restored messages", &flows, |running| running.ledger.lock().missing())?;
        let observed = format!("it is complete, and restores the backlogs of {}", plural(flows.len(), "queue"));
        self.sites[0].record(Evidence { fault: "backup".to_owned(), observed });
        self.chaos.check_memory(&site)?;
        site.check_logs()
    }
}
