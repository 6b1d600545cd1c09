//! The steps that an operator takes. Each returns whether it applied.

use std::path::PathBuf;
use std::process::Child;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::de::IgnoredAny;
use serde_json::{Value, json};
use warren_http_client::Client;
use warren_local_cluster::process;

use super::goals::Goal;
use super::ledger::Ledger;
use super::run::Run;
use super::schedule::{Action, Step};
use super::topology::{MAIN_POLICY, Topology};
use crate::{Cluster, DrillError, Evidence, FaultError};

/// The limit for joins.
pub(super) const MAX_NODES: usize = 6;
/// Decommissioning keeps the nodes that policies name.
const MIN_NODES: usize = 3;
const MAX_PARTITIONS: u32 = 6;
/// How many nodes import the same file at the same time.
const IMPORTERS: usize = 3;
/// The number of objects of each kind in an imported file.
const IMPORTED: usize = 8;
/// The most objects of each kind that are declared while the imports run.
const MAX_DECLARED: usize = 16;
/// The file that completes a backup.
const MANIFEST: &str = "backup.json";

/// A backup that was started.
pub(super) struct Backup {
    pub(super) command: Child,
    pub(super) directory: PathBuf,
    pub(super) backlogs: Vec<Backlog>,
}

/// A flow with a backlog, as it was when a backup began.
pub(super) struct Backlog {
    /// The flow's index in the run.
    pub(super) flow: usize,
    pub(super) ledger: Ledger,
}

impl Backup {
    /// Whether its command has succeeded and has written the manifest.
    pub(super) fn is_complete(&mut self) -> bool {
        matches!(self.command.try_wait(), Ok(Some(status)) if status.success())
            && self.directory.join(MANIFEST).exists()
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        let _ = self.command.kill();
        let _ = self.command.wait();
    }
}

impl Run<'_> {
    pub(super) fn operate(&mut self, step: &Step) -> Result<bool, DrillError> {
        let topology = self.schedule.topology;
        let site = &mut self.sites[step.site];
        let node = site.node(step.node).name.clone();
        let count = site.nodes().len();
        match step.action {
            Action::Declare => return Ok(self.define(step, 1)),
            Action::Import => return Ok(self.define(step, IMPORTERS)),
            Action::Policy => {
                site.policies.placement = step.choice as usize;
                self.apply_policies(step.site, step.node)?;
            }
            Action::Partitions if site.policies.partitions < MAX_PARTITIONS => {
                site.policies.partitions += 1;
                self.apply_policies(step.site, step.node)?;
            }
            Action::SiteMode => {
                site.policies.is_federated ^= true;
                self.apply_policies(step.site, step.node)?;
            }
            Action::Switchover if topology == Topology::Standby => {
                // The active site refuses.
                for site in &mut self.sites {
                    let command = ["standby", "take-over"];
                    if site.was_standby {
                        site.pursue(Goal::Active, step.node, &command)?
                    } else {
                        site.operate(step.node, &command)?
                    }
                }
            }
            Action::Switchover => {
                let primary = ["node-1", "node-2"][step.choice as usize % 2];
                let goal = Goal::Primary { node: primary.to_owned(), epoch: None };
                site.pursue(goal, step.node, &["policy", "primary", MAIN_POLICY, primary])?;
            }
            Action::Rebalance => {
                let goal = Goal::RebalanceAfter(site.last_rebalance);
                site.pursue(goal, step.node, &["queues", "rebalance", "--timeout", "5s"])?;
            }
            Action::Drain if site.drained.is_empty() && !site.is_leaving(&node) && !site.local.is_witness(&node) => {
                site.pursue(
                    Goal::Drained(node.clone()),
                    step.choice as usize,
                    &["node", "drain", &node, "--timeout", "5s"],
                )?;
                site.drained.insert(node);
            }
            Action::Join if count < MAX_NODES && !site.is_shrinking => {
                // An upgraded cluster refuses the earlier release.
                let name = format!("node-{}", count + 1);
                site.local.install(&name, &self.chaos.program);
                site.local.add_nodes(count + 1)?;
                site.pursue(Goal::Member(name), step.node, &[])?;
                self.publish_endpoints();
            }
            Action::Decommission if count > MIN_NODES && !site.is_shrinking => {
                let last = site.node(count - 1).name.clone();
                site.operate(step.node, &["node", "decommission", &last, "--timeout", "5s"])?;
                site.abandon_goals_of(&last);
                site.is_shrinking = true;
            }
            Action::Quota => {
                let [rate, stored] = [[-1, -1], [300, -1], [2_000, 1_i64 << 40]][step.choice as usize % 3];
                let limits = json!({"max-publish-rate": rate, "max-stored-bytes": stored});
                let command = ["vhost", "limit", "set", "/", &limits.to_string()];
                site.pursue(Goal::Limits(limits), step.node, &command)?;
            }
            Action::Backup => return if step.site == 0 { self.back_up(step.node) } else { Ok(false) },
            Action::Upgrade => return self.upgrade(step.site),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Writes a site's policy file, and returns its path.
    pub(super) fn write_policies(&self, index: usize) -> Result<String, FaultError> {
        let site = &self.sites[index];
        let peer = self.peers.get(index).map_or(&[][..], Vec::as_slice);
        let path = site.directory().join(format!("policies-{}.toml", self.executed));
        let text = self.schedule.topology.policy_file(index, site.policies, peer);
        std::fs::write(&path, text).map_err(FaultError::file(&path))?;
        Ok(path.to_string_lossy().into_owned())
    }

    fn apply_policies(&mut self, index: usize, node: usize) -> Result<(), FaultError> {
        let file = self.write_policies(index)?;
        // The file replaces all policies, and a standby follows the active site.
        for site in &mut self.sites {
            site.definitions.retain(|path| !path.starts_with("/api/policies/"));
            site.is_applying = true;
        }
        let text = std::fs::read_to_string(&file).map_err(FaultError::file(file.as_ref()))?;
        self.sites[index].pursue(Goal::Policies(text), node, &["policy", "apply", &file])
    }

    /// Declares queues, exchanges and policies, while `importers` nodes import one file with others. Returns whether
    /// any was acknowledged.
    fn define(&mut self, step: &Step, importers: usize) -> bool {
        let executed = self.executed;
        let site = &mut self.sites[step.site];
        let object = |name: &str| {
            json!({
                "name": name, "vhost": "/", "durable": true, "auto_delete": false, "arguments": {}, "type": "direct",
                "pattern": "^unused$", "definition": {"max-length": 10}, "priority": 2, "apply-to": "queues",
            })
        };
        let sections = ["queues", "exchanges", "policies"];
        let path = |section: &str, name: &str| format!("/api/{section}/%2F/{name}");
        let imported: Vec<String> = (0..IMPORTED).map(|nth| format!("imported-{executed}-{nth}")).collect();
        let objects: Value = imported.iter().map(|name| object(name)).collect();
        let mut file = Value::from_iter(sections.map(|section| (section, objects.clone())));
        file["vhosts"] = json!([{"name": imported[0]}]);
        let importing = AtomicUsize::new(importers);
        // Both return the paths of what was acknowledged.
        let import = |client: &Client| -> Vec<String> {
            let is_acknowledged = client.post::<IgnoredAny>("/api/definitions", &file).is_ok();
            importing.fetch_sub(1, Ordering::Relaxed);
            let paths = imported.iter().flat_map(|name| sections.map(|section| path(section, name)));
            paths.chain([format!("/api/vhosts/{}", imported[0])]).filter(|_| is_acknowledged).collect()
        };
        let declare = |client: &Client, section: &str| -> Vec<String> {
            let numbers = (0..MAX_DECLARED).take_while(|nth| *nth == 0 || importing.load(Ordering::Relaxed) > 0);
            let put = |name: String| {
                client.put::<IgnoredAny>(&path(section, &name), &object(&name)).ok().map(|_| path(section, &name))
            };
            numbers.map(|nth| format!("defined-{executed}-{nth}")).map_while(put).collect()
        };
        let clients: Vec<_> = (0..importers + sections.len()).map(|nth| site.client(step.node + nth)).collect();
        let acknowledged: Vec<String> = std::thread::scope(|scope| {
            let import = &import;
            let declare = &declare;
            let threads: Vec<_> = (clients.iter().enumerate())
                .map(|(nth, client)| {
                    scope.spawn(move || sections.get(nth).map_or_else(|| import(client), |it| declare(client, it)))
                })
                .collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()).flatten().collect()
        });
        let lasts = |path: &String| !site.is_applying || !path.starts_with("/api/policies/");
        let lasting: Vec<String> = acknowledged.into_iter().filter(lasts).collect();
        let has_applied = !lasting.is_empty();
        site.definitions.extend(lasting);
        has_applied
    }

    /// Starts a backup of the first site.
    pub(super) fn back_up(&mut self, node: usize) -> Result<bool, DrillError> {
        // A standby lags, so its backup may lack confirmed messages.
        if self.schedule.topology == Topology::Standby {
            let view = self.sites[0].client(node).get::<Value>("/api/standby", &[]);
            if !view.is_ok_and(|view| view["role"] == "active") {
                return Ok(false);
            }
        }
        let directory = self.sites[0].directory().join(format!("backup-{}", self.backups.len() + 1));
        let mut backlogs = Vec::new();
        for (flow, running) in self.flows.iter().enumerate() {
            if running.flow.name.starts_with("idle") {
                backlogs.push(Backlog { flow, ledger: running.ledger.lock().snapshot() });
            }
        }
        let command = self.sites[0].spawn(node, &["backup", &directory.to_string_lossy()])?;
        self.backups.push(Backup { command, directory, backlogs });
        Ok(true)
    }

    /// Stops the next node that runs the earlier release, and starts it with the current one.
    pub(super) fn upgrade(&mut self, index: usize) -> Result<bool, DrillError> {
        // A standby is upgraded before its active site.
        let order =
            if self.schedule.topology == Topology::Standby { [1, 0] } else { [index, self.sites.len() - 1 - index] };
        let current = &self.chaos.program;
        for index in order {
            let site = &mut self.sites[index];
            if let Some(node) = site.nodes().iter().position(|node| site.local.program(&node.name) != current) {
                let name = site.node(node).name.clone();
                let earlier = site.local.program(&name).to_owned();
                site.stop(std::slice::from_ref(&name))?;
                site.local.install(&name, current);
                site.heal()?;
                // A node that may exit has no program to observe.
                if let Some(program) = process::running(site.node(node)).and_then(process::server_program) {
                    let fault = format!("upgrade {name}");
                    let observed = format!("the node runs {}", program.display());
                    if program == earlier {
                        return Err(FaultError::NoEffect { fault, observed }.into());
                    }
                    site.record(Evidence { fault, observed });
                }
                return Ok(true);
            }
        }
        Ok(false)
    }
}
