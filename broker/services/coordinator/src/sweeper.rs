//! The coordinator's own work: it takes over from a predecessor, aborts transactions that have timed out, completes
//! decided ones, deletes old records, and maintains the index of offsets.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use warren_kafka::ErrorCode;
use warren_types::QueueId;

use crate::group::Group;
use crate::limits::{EMPTY_GROUP_RETENTION, TRANSACTIONAL_ID_RETENTION};
use crate::ports::{Failure, OpenTransaction, Term};
use crate::records::{Records, Stored, Summaries};
use crate::transaction::{Phase, Progress, Transaction};
use crate::{Coordinator, concurrently};

/// How often the node checks which virtual hosts it coordinates.
const TERM_INTERVAL: Duration = Duration::from_millis(500);
/// How often a coordinator reads its records.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3);
/// How often a node looks for orphaned transactions in the streams that it leads.
const ORPHAN_INTERVAL: Duration = Duration::from_secs(60);
/// How often a coordinator reads the whole index of offsets.
const INDEX_INTERVAL: Duration = Duration::from_secs(60);
/// How long imports pause when the index is full.
const FULL_INDEX_PAUSE: Duration = Duration::from_secs(600);

impl Coordinator {
    /// Runs until the future is dropped.
    pub async fn run(self) {
        let mut tasks = JoinSet::new();
        tasks.spawn(warren_tasks::inherited(self.clone().abort_orphans()));
        let mut sweepers: HashMap<String, (Term, AbortHandle)> = HashMap::new();
        loop {
            for (_, (_, task)) in sweepers.extract_if(|vhost, (term, _)| self.cluster.term(vhost) != Some(*term)) {
                task.abort();
            }
            self.staging.lock().retain(|vhost, index| self.cluster.term(vhost) == Some(index.term));
            self.allowances.lock().retain(|(vhost, _), _| sweepers.contains_key(vhost));
            self.usage.retain(|vhost| sweepers.contains_key(vhost));
            while tasks.try_join_next().is_some() {}
            for vhost in self.cluster.vhosts() {
                if let Some(term) = self.cluster.term(&vhost).filter(|_| !sweepers.contains_key(&vhost)) {
                    tracing::info!(vhost, epoch = term.epoch.0, "coordinating Kafka groups and transactions");
                    sweepers.insert(
                        vhost.clone(),
                        (term, tasks.spawn(warren_tasks::inherited(self.clone().sweep(vhost, term)))),
                    );
                }
            }
            sleep(TERM_INTERVAL).await;
        }
    }

    async fn sweep(self, vhost: String, term: Term) {
        tokio::join!(self.sweep_records(&vhost, term), self.close_gaps(&vhost), self.sweep_index(&vhost, term));
    }

    async fn close_gaps(&self, vhost: &str) {
        loop {
            if let Some(table) = self.index.table(vhost)
                && self.index.close_gaps(vhost, table).await == Err(Failure::Full)
            {
                tracing::warn!(vhost, "the index of Kafka's offsets is full; delete the groups that are not in use");
                sleep(FULL_INDEX_PAUSE).await;
            }
            sleep(SWEEP_INTERVAL).await;
        }
    }

    async fn sweep_index(&self, vhost: &str, term: Term) {
        let records = Records { cluster: &*self.cluster, stream: term.stream };
        let interval = self.limits.min_offset_retention.clamp(SWEEP_INTERVAL, INDEX_INTERVAL);
        let mut missing = Vec::new();
        let mut foreign = HashSet::new();
        loop {
            let mut is_done = false;
            if let Some(table) = self.index.table(vhost)
                && let Ok(listing) = self.index.list(table, None).await
            {
                self.index.sweep(&listing, &mut missing).await;
                is_done = self.evict_offsets(vhost, records, &listing, &mut foreign).await.is_ok();
            }
            // The entries of missing streams are removed by the next pass. Declarations wait for every node with a lease, so
            // a coordinator whose term has lasted until then knows each stream that has an entry.
            sleep(if is_done && missing.is_empty() { interval } else { SWEEP_INTERVAL }).await;
        }
    }

    async fn sweep_records(&self, vhost: &str, term: Term) {
        let records = Records { cluster: &*self.cluster, stream: term.stream };
        let mut groups = Summaries::new();
        let mut transactions = Summaries::new();
        loop {
            let results = tokio::join!(
                self.sweep_groups(vhost, records, &mut groups),
                self.sweep_transactions(vhost, records, &mut transactions)
            );
            if let Err(error) = results.0.and(results.1) {
                tracing::debug!(vhost, ?error, "a sweep of the Kafka coordinator failed; retrying");
            }
            sleep(SWEEP_INTERVAL).await;
        }
    }

    async fn sweep_groups(
        &self,
        vhost: &str,
        records: Records<'_>,
        is_empty: &mut Summaries<bool>,
    ) -> Result<(), ErrorCode> {
        records.summarize(is_empty, Group::is_empty).await?;
        self.measure::<Group>(vhost, is_empty);
        let mut expired = Vec::new();
        for (id, stored) in is_empty.iter() {
            match stored.state {
                // Members that never contact this coordinator must expire too.
                Some(false) => self.activate(vhost, id, None)?,
                Some(true) if self.cluster.now().saturating_sub(stored.time) > EMPTY_GROUP_RETENTION => {
                    expired.push(async move {
                        self.renew_offsets(vhost, id).await?;
                        records.delete::<Group>(id, stored.version).await.map(drop)
                    });
                }
                _ => {}
            }
        }
        concurrently(expired).await.into_iter().collect()
    }

    async fn sweep_transactions(
        &self,
        vhost: &str,
        records: Records<'_>,
        all: &mut Summaries<Progress>,
    ) -> Result<(), ErrorCode> {
        let index = self.staging_index(vhost).ok_or(ErrorCode::NOT_COORDINATOR)?;
        let insertions = index.insertions();
        records.summarize(all, Progress::of).await?;
        self.measure::<Transaction>(vhost, all);
        index.prune(insertions, |id, group| {
            all.get(id).is_some_and(|it| it.state.as_ref().is_none_or(|state| state.groups.contains(group)))
        });
        let now = self.cluster.now();
        let mut unsettled = Vec::new();
        let mut expired = Vec::new();
        for (id, Stored { state, version, time }) in all.iter() {
            let Some(Progress { phase, deadline, .. }) = *state else { continue };
            match phase {
                Phase::Ongoing if deadline.is_some_and(|deadline| now > deadline) => {
                    tracing::info!(vhost, transactional_id = id, "aborting a Kafka transaction that has timed out");
                    unsettled.push(self.transaction(vhost, id).settle());
                }
                Phase::Ending { .. } => unsettled.push(self.transaction(vhost, id).settle()),
                Phase::Empty | Phase::Ended { .. } if now.saturating_sub(*time) > TRANSACTIONAL_ID_RETENTION => {
                    expired.push(records.delete::<Transaction>(id, *version));
                }
                _ => {}
            }
        }
        let (settled, deleted) = tokio::join!(concurrently(unsettled), concurrently(expired));
        settled.into_iter().chain(deleted.into_iter().map(|result| result.map(drop))).collect()
    }

    /// Aborts transactions that no record lists, and that would block readers forever. They come from a backup or
    /// from the former active site. A restore replays transactions, so only one that stays open is an orphan.
    async fn abort_orphans(self) {
        let mut suspects = HashSet::new();
        loop {
            sleep(ORPHAN_INTERVAL).await;
            let mut unknown = HashMap::new();
            for vhost in self.cluster.vhosts() {
                unknown.extend(self.unlisted_transactions(&vhost).await.unwrap_or_default());
            }
            for ((stream, OpenTransaction { producer, .. }), number) in
                unknown.iter().filter(|it| suspects.contains(it.0))
            {
                tracing::warn!(%stream, producer = producer.id, "aborting a Kafka transaction without a coordinator");
                // The next pass repeats a failed attempt.
                _ = self.cluster.end(*stream, *producer, *number, false).await;
            }
            suspects = unknown.into_keys().collect();
        }
    }

    /// The open transactions in the streams that this node leads, if no record lists them, each with the number for
    /// a marker that spares its producer's later transactions. Streams that are unavailable are skipped.
    async fn unlisted_transactions(&self, vhost: &str) -> Result<HashMap<(QueueId, OpenTransaction), u64>, ErrorCode> {
        let streams = self.cluster.led_streams(vhost);
        let found = concurrently(streams.iter().map(|stream| self.cluster.open_transactions(*stream)).collect()).await;
        let in_stream =
            |(stream, open): (QueueId, Result<Vec<_>, _>)| open.into_iter().flatten().map(move |it| (stream, it));
        let open: Vec<(QueueId, OpenTransaction)> = streams.into_iter().zip(found).flat_map(in_stream).collect();
        // Read second: a transaction is in its record before it is in any stream.
        let known = if open.is_empty() { Vec::new() } else { self.transactions(vhost).await? };
        let records: HashMap<i64, &Transaction> =
            known.iter().flat_map(|(_, state)| state.unfinished_producers().map(move |id| (id, state))).collect();
        let unlisted = |(stream, open): (QueueId, OpenTransaction)| {
            let number =
                records.get(&open.producer.id).map_or(Some(u64::MAX), |record| record.last_ended_in(stream))?;
            Some(((stream, open), number))
        };
        Ok(open.into_iter().filter_map(unlisted).collect())
    }
}
