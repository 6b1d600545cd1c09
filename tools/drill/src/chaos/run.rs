//! One run: starts the sites and the clients, and executes the steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use serde::de::IgnoredAny;
use serde_json::{Value, json};
use warren_http_client::model::SitesView;

use super::archive::{self, Archive};
use super::ledger::Ledger;
use super::operations::{Backup, MAX_NODES};
use super::relay::Relay;
use super::scenarios::RETURN_DELAY;
use super::schedule::{Action, Schedule, Step};
use super::site::{Setting, Site, has_option, supports};
use super::topology::Topology;
use super::workload::{Clients, Flow, Running, SECOND_VHOST, Workload, between_sites, rebound, spilled};
use super::{Chaos, disasters};
use crate::local::{Disk, Facility, Setup};
use crate::{Damage, DrillError, FaultError, Local};

/// The size of a node's disk in bytes. The image is sparse.
const DISK_SIZE: u64 = 2 << 30;
/// The option that makes a small backlog spill.
const SPILLING: Setting = Setting { key: "node.backlog-memory", value: "1KiB" };
/// The options that only builds with the chaos drill have.
const RECENT_OPTIONS: [&str; 3] = ["cluster.snapshot-interval", "node.segment-size", "balancing.retain-moved"];
/// Why the workload `archive` and its faults are skipped.
pub(super) const NO_ARCHIVES: &str = "the release that the nodes start with cannot archive";

pub(super) struct Run<'a> {
    pub(super) chaos: &'a Chaos,
    pub(super) schedule: &'a Schedule,
    pub(super) clients: Clients,
    pub(super) flows: Vec<Arc<Running>>,
    pub(super) backups: Vec<Backup>,
    pub(super) relay: Relay,
    /// For each site, the URIs that lead to the other one.
    pub(super) peers: Vec<Vec<String>>,
    pub(super) sites: Vec<Site>,
    /// It is dropped after the nodes that write to it.
    pub(super) archive: Option<Archive>,
    /// Whether the nodes move the state of a backlog to disk. Earlier releases have no option for it.
    spills: bool,
    /// The number of steps that have begun.
    pub(super) executed: usize,
    /// The number of faults and operations that applied.
    pub(super) applied: usize,
    /// The number of confirmed messages that belong to no flow.
    pub(super) confirmed_by_steps: usize,
    /// The facilities that this machine lacks, with the reasons.
    pub(super) missing: Vec<(Facility, String)>,
    /// The faults and checks that could not run, with the reasons.
    pub(super) skipped: BTreeMap<String, String>,
}

/// A definitions file with the objects of these flows.
pub(super) fn definitions<'a>(flows: impl IntoIterator<Item = &'a Flow>) -> Value {
    let access = json!({"user": "guest", "vhost": SECOND_VHOST, "configure": ".*", "write": ".*", "read": ".*"});
    let mut file = json!({
        "vhosts": [{"name": SECOND_VHOST}], "permissions": [access], "queues": [], "exchanges": [], "bindings": [],
    });
    for (section, object) in flows.into_iter().flat_map(|flow| &flow.definitions) {
        if let Some(objects) = file[section].as_array_mut() {
            objects.push(object.clone());
        }
    }
    file
}

impl Chaos {
    /// A cluster of this many nodes without faults.
    pub(super) fn plain_setup(&self, nodes: usize) -> Setup {
        let mut settings = vec![("alarms.disk-free-limit".to_owned(), "32MiB".to_owned())];
        if let Some(limit) = self.memory_limit {
            let watermark = warren_config::AlarmConfig::default().memory_high_watermark.of(limit);
            settings.push(("alarms.memory-high-watermark".to_owned(), format!("{}KiB", watermark >> 10)));
        }
        Setup {
            nodes,
            settings,
            policy: None,
            witness: false,
            namespaces: 0,
            disk: None,
            clocks: false,
            slow_syncs: false,
            all_protocols: true,
            program: self.program.clone(),
            timeout: self.timeout,
            interrupts: self.interrupts.clone(),
        }
    }
}

impl<'a> Run<'a> {
    /// Starts the nodes.
    pub(super) fn new(chaos: &'a Chaos, schedule: &'a Schedule) -> Result<Self, DrillError> {
        let topology = schedule.topology;
        let mut setup = Setup {
            witness: topology.has_witness(),
            namespaces: MAX_NODES,
            disk: Some(Disk::Image(DISK_SIZE)),
            clocks: schedule.step.iter().any(|step| step.facility() == Some(Facility::Clocks)),
            slow_syncs: schedule.step.iter().any(|step| step.facility() == Some(Facility::SlowSyncs)),
            program: chaos.upgrade_from.as_ref().unwrap_or(&chaos.program).clone(),
            ..chaos.plain_setup(topology.nodes())
        };
        if schedule.disasters {
            setup = Setup { namespaces: 0, disk: None, all_protocols: false, ..setup };
        }
        let missing = setup.fit_to_machine();
        if topology.sites().len() > 1 {
            // Routes between two networks of namespaces would change this machine's own network.
            setup.namespaces = 0;
        }
        let is_recent = supports(&setup.program, &["drill", "chaos"]);
        let wants_archive = schedule.workloads.contains(&Workload::Archive);
        let archives = wants_archive && has_option(&setup.program, archive::INTERVAL);
        let mut skipped = BTreeMap::new();
        if wants_archive && !archives {
            skipped.insert("archive".to_owned(), NO_ARCHIVES.to_owned());
        }
        let mut archive = if archives { Some(Archive::start(&chaos.runtime)?) } else { None };
        setup.settings.extend(archive.iter().flat_map(Archive::settings));
        let is_known = |(key, _): &(String, String)| {
            (is_recent || !RECENT_OPTIONS.contains(&key.as_str())) && (archives || !key.starts_with("archive."))
        };
        setup.settings.extend(schedule.settings.clone().into_iter().filter(is_known));
        let spills = schedule.workloads.contains(&Workload::Idle) && has_option(&setup.program, SPILLING);
        if spills {
            setup.settings.push(SPILLING.to_entry());
        }
        let has_scenario = schedule.step.iter().any(|step| Action::SCENARIOS.contains(&step.action));
        if has_scenario && has_option(&setup.program, RETURN_DELAY) {
            setup.settings.push(RETURN_DELAY.to_entry());
        }
        let site = |name: &&str| {
            let mut setup = setup.clone();
            setup.settings.push(("cluster.name".to_owned(), (*name).to_owned()));
            let mut site = Site::new(Local::set_up(setup, chaos.say)?, chaos.say);
            site.has_standby = topology == Topology::Standby;
            if let Some(archive) = &mut archive {
                site.victims = archive.attach(&site.local, &chaos.runtime)?;
                site.policies.is_archived = true;
            }
            Ok::<_, DrillError>(site)
        };
        let sites = topology.sites().iter().map(site).collect::<Result<_, _>>()?;

        // Earlier releases lose messages under limits.
        let is_safe = |workload: &&Workload| **workload != Workload::Limits || chaos.upgrade_from.is_none();
        let mut flows: Vec<Flow> = schedule.workloads.iter().filter(is_safe).flat_map(|it| it.flows()).collect();
        // Earlier releases route by outdated bindings, and a switchover waits for the definitions to stop changing.
        let rebinds = chaos.upgrade_from.is_none() && topology != Topology::Standby;
        if rebinds && schedule.workloads.contains(&Workload::Queues) {
            flows.push(rebound());
        }
        if topology == Topology::Sites {
            flows.extend(between_sites());
        }
        if spills {
            flows.push(spilled());
        }
        if schedule.disasters {
            flows.clear();
        }
        let running = |(number, flow): (u32, Flow)| {
            let copies = flow.readers.iter().map(|reader| reader.copy + 1).max().unwrap_or(1);
            let ledger = Ledger::new(number, flow.guarantees, copies);
            Running::new(flow, ledger)
        };
        Ok(Self {
            chaos,
            schedule,
            clients: Clients::new(&chaos.runtime, schedule.seed.into()),
            flows: (1..).zip(flows).map(running).collect(),
            backups: Vec::new(),
            relay: Relay::default(),
            peers: Vec::new(),
            sites,
            archive,
            spills,
            executed: 0,
            applied: 0,
            confirmed_by_steps: 0,
            missing,
            skipped,
        })
    }

    /// Executes the whole schedule and all checks.
    pub(super) fn execute(&mut self) -> Result<(), DrillError> {
        if self.schedule.disasters {
            return disasters::execute(self);
        }
        self.provision()?;
        self.settle()?;
        let baseline = self.usage();
        self.publish_endpoints();
        for running in &self.flows {
            self.clients.start(running);
        }
        self.await_flows("the first confirms", |running| {
            running.ledger.lock().confirmed().next().is_none().then(|| "nothing is confirmed".to_owned())
        })?;
        if self.spills {
            let evidence = self.chaos.await_value("a backlog to spill", || self.sites[0].spilled())?;
            self.sites[0].record(evidence);
        }
        self.await_offloading()?;
        let begin = Instant::now();
        let mut tested = Vec::new();
        for step in &self.schedule.step {
            self.executed += 1;
            let site = self.schedule.topology.sites()[step.site];
            let node = &self.sites[step.site].node(step.node).name;
            let place = if step.action.is_repair() { String::new() } else { format!(" at {site} {node}") };
            (self.chaos.say)(&format!("{:6.1} s  {}{place}", begin.elapsed().as_secs_f64(), step.action));
            if let Some(reason) = self.obstacle(step) {
                self.skipped.insert(step.action.to_string(), reason);
            } else if self.step(step)? {
                tested.push(step.action);
                if let Some(archive) = &mut self.archive {
                    archive.note(step.action, self.schedule.topology);
                }
                self.applied += usize::from(!step.action.is_repair());
                self.chaos.pause(step.pause())?;
            } else {
                (self.chaos.say)("          the step does not apply");
            }
            self.check_safety()?;
        }
        for step in self.schedule.step.iter().filter(|step| !tested.contains(&step.action)) {
            self.skipped.entry(step.action.to_string()).or_insert_with(|| "none of its steps applied".to_owned());
        }
        while self.upgrade(0)? {
            self.settle()?;
        }
        self.finish(&baseline)
    }

    /// The number of confirmed messages.
    pub(super) fn confirmed(&self) -> usize {
        let of_flows: usize = self.flows.iter().map(|running| running.ledger.lock().confirmed().count()).sum();
        of_flows + self.confirmed_by_steps
    }

    fn step(&mut self, step: &Step) -> Result<bool, DrillError> {
        match step.action {
            Action::Heal => self.heal()?,
            Action::Settle => self.settle()?,
            Action::CutSites => return self.cut_sites(),
            Action::FlipLogTail => return self.damage(step, Some(Damage::FlipLogTail)),
            Action::FlipBit => return self.damage(step, Some(Damage::FlipBit)),
            Action::MisplaceBlock => return self.damage(step, Some(Damage::MisplaceBlock)),
            Action::LoseSegments => return self.damage(step, Some(Damage::LoseSegments)),
            Action::RollBack => return self.damage(step, Some(Damage::RollBack)),
            Action::Wipe => return self.damage(step, None),
            Action::PartialFailure => self.fail_partially(step)?,
            Action::Starve => self.scenario(step, Self::starve)?,
            Action::MovingFailure => self.scenario(step, Self::move_failure)?,
            Action::FlappingFailure => self.scenario(step, Self::flap)?,
            Action::CrashDuringBypass => self.scenario(step, Self::crash_during_bypass)?,
            Action::RestoreMajority => return self.restore_majority(step),
            action if Action::BUCKET_FAULTS.contains(&action) => return self.fault_bucket(step),
            _ => {
                let site = &mut self.sites[step.site];
                let is_upgraded = site.nodes().iter().all(|node| site.local.program(&node.name) == self.chaos.program);
                return Ok(site.fault(step, is_upgraded)? || self.operate(step)?);
            }
        }
        Ok(true)
    }

    pub(super) fn heal(&mut self) -> Result<(), DrillError> {
        self.relay.set_cut(false);
        if let Some(archive) = &mut self.archive {
            archive.heal();
        }
        self.sites.iter_mut().try_for_each(Site::heal)
    }

    /// Tells the clients which nodes exist. Those of a standby topology try both sites.
    pub(super) fn publish_endpoints(&self) {
        let is_shared = self.schedule.topology == Topology::Standby;
        let of_site = |(index, site): (usize, &Site)| site.endpoints(if is_shared { 0 } else { index });
        self.clients.connect_to(self.sites.iter().enumerate().flat_map(of_site).collect());
    }

    /// Creates the policies, the flows' objects and the links.
    fn provision(&mut self) -> Result<(), DrillError> {
        let chaos = self.chaos;
        let topology = self.schedule.topology;
        let mut file = definitions(self.flows.iter().map(|running| &running.flow));
        if topology == Topology::Sites {
            for other in self.sites.iter().rev() {
                let relayed = other.nodes().iter().map(|node| {
                    let address = self.relay.open(node.config.amqp.listen, &chaos.runtime);
                    Ok(format!("amqp://guest:guest@{}", address.map_err(FaultError::file(other.directory()))?))
                });
                self.peers.push(relayed.collect::<Result<_, FaultError>>()?);
            }
        }
        for (index, site) in self.sites.iter().enumerate() {
            if topology == Topology::Standby && index == 1 {
                let urls: Vec<String> = self.sites[0].nodes().iter().map(warren_local_cluster::Node::url).collect();
                let follow: Vec<&str> =
                    ["standby", "follow"].into_iter().chain(urls.iter().map(String::as_str)).collect();
                return chaos.eventually("the standby", || Ok(site.run(&follow)));
            }
            if let Some(uris) = self.peers.get(index) {
                let name = topology.sites()[1 - index];
                let value = json!({"uri": uris, "reconnect-delay": 1});
                file["parameters"] =
                    json!([{"component": "federation-upstream", "vhost": "/", "name": name, "value": value}]);
            }
            let policies = self.write_policies(index)?;
            chaos.eventually("the policies", || Ok(site.run(&["policy", "apply", &policies])))?;
            chaos.eventually("the definitions", || {
                Ok(site.client(0).post::<IgnoredAny>("/api/definitions", &file).map(drop).map_err(|it| it.to_string()))
            })?;
        }
        if topology == Topology::Sites {
            // A link receives only what is published after it has bound its buffer.
            chaos.eventually("the link", || {
                let view: Result<SitesView, _> = self.sites[1].client(0).get("/api/sites", &[]);
                let mut links = view.into_iter().flat_map(|view| view.sites).flat_map(|site| site.inbound);
                let is_running = links.any(|link| link.name == "shared-exchange" && link.state == "running");
                Ok(if is_running { Ok(()) } else { Err("it is not running".to_owned()) })
            })?;
        }
        Ok(())
    }
}
