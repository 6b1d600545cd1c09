//! The loop of a migration. Each round surveys the source and makes one attempt at every step that is due, so an
//! unavailable partition or group delays nothing else for longer than a timeout.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use warren_kafka::messages::metadata;

use super::groups::{self, Groups};
use super::records::{self, Copied};
use super::survey::{self, Partition, Topics};
use super::{Error, Event, Link, Migration, Status, configs, each, topics, verify};

/// The minimum time from one round to the next.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// A round stops copying or verifying after this time, so that its survey stays current.
const SLICE: Duration = Duration::from_secs(2);
const GROUPS_INTERVAL: Duration = Duration::from_secs(2);
const CONFIGS_INTERVAL: Duration = Duration::from_secs(10);
/// The source counts as idle once no partition has grown for this long.
const IDLE: Duration = Duration::from_secs(3);
/// The topic in which Kafka keeps groups.
const OFFSETS_TOPIC: &str = "__consumer_offsets";

pub(super) struct Rounds<'a> {
    migration: &'a Migration,
    /// The source's cluster ID.
    cluster: String,
    links: Vec<Link>,
    report: &'a dyn Fn(Event<'_>),
    topics: Topics,
    /// The topics that were reported as a provider's own.
    omitted: BTreeSet<String>,
    groups: Groups,
    status: Status,
    groups_read: Option<Instant>,
    configs_read: Option<Instant>,
    /// When a partition of the source last grew.
    grown: Instant,
}

/// Whether a periodic step is due. If so, its next period begins.
fn is_due(last: &mut Option<Instant>, interval: Duration) -> bool {
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

impl<'a> Rounds<'a> {
    pub(super) fn new(
        migration: &'a Migration,
        cluster: String,
        links: Vec<Link>,
        report: &'a dyn Fn(Event<'_>),
    ) -> Self {
        Self {
            migration,
            cluster,
            links,
            report,
            topics: Topics::new(),
            omitted: BTreeSet::new(),
            groups: Groups::new(),
            status: Status::default(),
            groups_read: None,
            configs_read: None,
            grown: Instant::now(),
        }
    }

    /// Once everything is verified, a final round reads all configs, positions and offsets from both clusters again. The
    /// cut-over is complete if that round meets no error and finds the source unchanged.
    pub(super) async fn run(mut self) -> Result<Status, Error> {
        let mut is_final = false;
        loop {
            let next = Instant::now() + ROUND_INTERVAL;
            self.status.waiting = None;
            match self.round(is_final).await {
                Err(error) if error.is_transient() => self.status.waiting = Some(error.to_string()),
                result => result?,
            }
            self.count();
            let Status { waiting, verified, partitions, .. } = &self.status;
            let is_verified = self.migration.cut_over && waiting.is_none() && verified == partitions;
            if is_verified && is_final {
                return Ok(self.status);
            }
            is_final = is_verified;
            (self.report)(Event::Progress(&self.status));
            tokio::time::sleep_until(next.into()).await;
        }
    }

    async fn round(&mut self, is_final: bool) -> Result<(), Error> {
        let metadata = self.find_topics().await?;
        self.find_target_leaders().await?;
        // Offsets are read before the bounds, so that this round also copies the records that they refer to.
        let has_groups = is_due(&mut self.groups_read, GROUPS_INTERVAL) || is_final;
        let has_groups = has_groups && self.read_groups(&metadata, is_final).await?;
        self.read_bounds().await?;
        let has_new = self.topics.values().any(|topic| topic.failure.is_none() && !topic.is_ready);
        self.prepare_topics(is_final).await?;
        if has_new {
            self.find_target_leaders().await?;
        }
        self.copy_records().await?;
        let obstacle = self.obstacle();
        if has_groups {
            self.write_groups(is_final && obstacle.is_none()).await?;
        }
        if self.migration.cut_over && self.topics.is_empty() {
            return Err(Error::Permanent("the source has no selected topic that the user may see".to_owned()));
        }
        match obstacle {
            Some(obstacle) => _ = self.status.waiting.get_or_insert(obstacle),
            None if self.migration.cut_over => self.verify().await?,
            None => {}
        }
        Ok(())
    }

    fn notify(&self, notices: impl IntoIterator<Item = String>) {
        notices.into_iter().for_each(|notice| (self.report)(Event::Notice(&notice)));
    }

    /// The partitions of the topics that have not failed.
    fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.topics.values().filter(|topic| topic.failure.is_none()).flat_map(|topic| &topic.partitions)
    }

    /// Handles the error of a step for one topic or group. Returns its description if it is permanent.
    fn classify(&mut self, subject: &str, error: Error) -> Result<Option<String>, Error> {
        if error.is_fatal() {
            return Err(error);
        }
        let description = format!("{subject}: {error}");
        if error.is_transient() {
            self.status.waiting.get_or_insert(description);
            return Ok(None);
        }
        Ok(Some(description))
    }

    /// Reports the results of a step for topics. A permanent error ends the topic's migration.
    fn settle_topics(&mut self, results: Vec<(String, Result<Vec<String>, Error>)>) -> Result<(), Error> {
        for (name, result) in results {
            let failure = match result {
                Ok(notices) => {
                    self.notify(notices);
                    continue;
                }
                Err(error) => self.classify(&format!("topic '{name}'"), error)?,
            };
            if let Some(topic) = self.topics.get_mut(&name).filter(|topic| topic.failure.is_none()) {
                topic.failure.clone_from(&failure);
                self.notify(failure.map(|failure| format!("not migrated: {failure}")));
            }
        }
        Ok(())
    }

    /// Reports the results of a step for groups. A group is tried again even after a permanent error.
    fn settle_groups(&mut self, results: Vec<(String, Result<Vec<String>, Error>)>) -> Result<(), Error> {
        for (id, result) in results {
            let failure = match result {
                Ok(notices) => {
                    self.notify(notices);
                    continue;
                }
                Err(error) => self.classify(&format!("group '{id}'"), error)?,
            };
            if let (Some(group), Some(failure)) = (self.groups.get_mut(&id), failure)
                && group.failure.replace(failure.clone()).is_none()
            {
                self.notify([format!("not migrated: {failure}")]);
            }
        }
        Ok(())
    }

    async fn find_target_leaders(&mut self) -> Result<(), Error> {
        let target = &mut self.links[0].target;
        let metadata = target.metadata(None).await?;
        survey::adopt_target(&mut self.topics, &metadata, &target.all());
        Ok(())
    }

    async fn find_topics(&mut self) -> Result<metadata::Response, Error> {
        let source = &mut self.links[0].source;
        let original = source.metadata(None).await?;
        let selection = (self.cluster.as_str(), &self.migration.topics);
        let deleted = survey::adopt_source(&mut self.topics, (&original, &source.all()), selection);
        self.notify(
            deleted.into_iter().map(|name| format!("topic '{name}' was deleted in the source; its copy remains")),
        );
        let selection = &self.migration.topics;
        for name in original.topics.iter().filter(|topic| !topic.is_internal).filter_map(|topic| topic.name.as_ref()) {
            if selection.has(name) && selection.omits(name) && self.omitted.insert(name.clone()) {
                self.notify([format!("topic '{name}' is left out as internal; to copy it, name it in --topics")]);
            }
        }
        Ok(original)
    }

    async fn read_bounds(&mut self) -> Result<(), Error> {
        let read = async |link: &mut Link, (leader, topics): (String, _)| {
            survey::bounds(&mut link.source, &leader, topics).await
        };
        let mut results = Vec::new();
        for answer in each(&mut self.links, survey::by_leader(&self.topics), read).await {
            let surveyed = match answer {
                Err(error) if error.is_transient() => {
                    self.status.waiting.get_or_insert(error.to_string());
                    continue;
                }
                answer => answer?,
            };
            for surveyed in surveyed {
                let name = surveyed.0.0.clone();
                match survey::adopt_bounds(&mut self.topics, surveyed) {
                    Ok(true) => self.grown = Instant::now(),
                    Ok(false) => {}
                    Err(error) => results.push((name, Err(error))),
                }
            }
        }
        self.settle_topics(results)
    }

    async fn prepare_topics(&mut self, is_final: bool) -> Result<(), Error> {
        let reads_all = is_due(&mut self.configs_read, CONFIGS_INTERVAL) || is_final;
        // Under an outdated limit or cleanup policy, Warren would remove records that the source keeps.
        let may_remove = |topic: &survey::Topic| {
            (topic.copied_configs.has_retention() || topic.copied_configs.is_compacted())
                && topic.partitions.iter().any(Partition::has_work)
        };
        let active = self.topics.values_mut().filter(|topic| topic.failure.is_none());
        let due = active.filter(|topic| reads_all || !topic.is_ready || may_remove(topic));
        let prepare = async |link: &mut Link, topic: &mut survey::Topic| {
            let name = topic.identity.name.clone();
            let result = async {
                let configs = configs::read(&mut link.source, &name).await?;
                topic.is_ready &= !is_final && configs == topic.copied_configs;
                if topic.is_ready { Ok(Vec::new()) } else { topics::prepare(&mut link.target, topic, configs).await }
            };
            let result = result.await;
            (name, result)
        };
        let results = each(&mut self.links, due, prepare).await;
        self.settle_topics(results)
    }

    async fn copy_records(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + SLICE;
        let active = self.topics.values_mut().filter(|topic| topic.is_active());
        let due =
            active.flat_map(|topic| &mut topic.partitions).filter(|it| it.has_work() && it.target_leader.is_some());
        let copy = async |link: &mut Link, partition: &mut Partition| {
            let mut copied = Copied::default();
            let result = records::copy(link, partition, deadline, &mut copied).await;
            (partition.topic.name.clone(), result, copied)
        };
        let mut results = Vec::new();
        for (name, result, Copied { records, bytes, notices }) in each(&mut self.links, due, copy).await {
            self.status.records += records;
            self.status.bytes += bytes;
            self.notify(notices);
            results.push((name, result.map(|()| Vec::new())));
        }
        self.settle_topics(results)
    }

    /// Returns false if the groups cannot be listed completely at the moment.
    async fn read_groups(&mut self, metadata: &metadata::Response, is_final: bool) -> Result<bool, Error> {
        let stores = metadata.topics.iter().filter(|topic| topic.name.as_deref() == Some(OFFSETS_TOPIC));
        let listed = match stores.flat_map(|topic| &topic.partitions).any(|partition| partition.leader_id < 0) {
            true => Err(Error::Transient(format!("a partition of {OFFSETS_TOPIC} has no leader"))),
            false => groups::list(&mut self.links[0].source, &mut self.groups, &self.migration.groups).await,
        };
        match listed {
            Err(error) if error.is_transient() => {
                self.status.waiting.get_or_insert(format!("groups: {error}"));
                return Ok(false);
            }
            listed => listed?,
        }
        let topics = &self.topics;
        let read = async |link: &mut Link, (id, group): (&String, &mut groups::Group)| {
            (id.clone(), groups::read(&mut link.source, (id, group), topics, is_final).await.map(|()| Vec::new()))
        };
        let results = each(&mut self.links, &mut self.groups, read).await;
        self.settle_groups(results).map(|()| true)
    }

    async fn write_groups(&mut self, is_final: bool) -> Result<(), Error> {
        let topics = &self.topics;
        let write = async |link: &mut Link, (id, group): (&String, &mut groups::Group)| {
            (id.clone(), groups::write(&mut link.target, (id, group), topics, is_final).await)
        };
        let results = each(&mut self.links, &mut self.groups, write).await;
        self.settle_groups(results)
    }

    /// The reason why the copy cannot be current, or why the cut-over cannot proceed.
    fn obstacle(&self) -> Option<String> {
        let find = |applies: fn(&Partition) -> bool, problem: &str| {
            self.partitions().find(|partition| applies(partition)).map(|partition| format!("{partition} {problem}"))
        };
        let unavailable = find(|it| !it.is_surveyed, "is unavailable in the source")
            .or_else(|| find(|it| it.target_leader.is_none(), "is unavailable in Warren"));
        if !self.migration.cut_over {
            return unavailable;
        }
        let in_use = self.groups.iter().find(|(_, group)| group.has_members && group.has_offsets());
        let unprepared = self.topics.iter().find(|(_, topic)| topic.failure.is_none() && !topic.is_ready);
        unavailable
            .or_else(|| unprepared.map(|(name, _)| format!("topic '{name}' is being created")))
            .or_else(|| find(Partition::has_work, "is being copied"))
            .or_else(|| find(|it| it.source.stable < it.source.end, "has an open transaction"))
            .or_else(|| in_use.map(|(id, _)| format!("group '{id}' has members in the source")))
            .or_else(|| (self.grown.elapsed() < IDLE).then(|| "the source must be idle for 3 seconds".to_owned()))
    }

    async fn verify(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + SLICE;
        let last = self.migration.verify_last;
        let active = self.topics.values_mut().filter(|topic| topic.is_active());
        let all = active.flat_map(|survey::Topic { partitions, copied_configs, .. }| {
            let configs = &*copied_configs;
            partitions.iter_mut().map(move |partition| (partition, configs))
        });
        let due = all.filter(|(partition, _)| !partition.is_verified()).take_while(|_| Instant::now() < deadline);
        let verify = async |link: &mut Link, (partition, configs): (&mut Partition, &configs::Configs)| {
            let result = verify::verify(link, partition, configs, last).await;
            (partition.topic.name.clone(), result.map(Vec::from_iter))
        };
        let results = each(&mut self.links, due, verify).await;
        self.settle_topics(results)
    }

    fn count(&mut self) {
        let topics = self.topics.values().filter_map(|topic| topic.failure.clone());
        let groups = self.groups.values().filter_map(|group| group.failure.clone());
        self.status = Status {
            topics: self.topics.values().filter(|topic| topic.failure.is_none()).count(),
            partitions: self.partitions().count(),
            groups: self.groups.values().filter(|group| group.has_offsets() && group.failure.is_none()).count(),
            lag: self.partitions().map(Partition::lag).sum(),
            verified: self.partitions().filter(|partition| partition.is_verified()).count(),
            failures: topics.chain(groups).collect(),
            waiting: self.status.waiting.clone(),
            ..self.status
        };
    }
}
