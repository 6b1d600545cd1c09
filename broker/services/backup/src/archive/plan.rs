//! Finds the definitions and queues that a cluster had at a past time.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use warren_bucket::keys::cluster_directory;
use warren_bucket::{Bucket, BucketError};
use warren_http_client::model::{ArchivePlan, ArchiveView, ArchivedQueue, ShortLivedQueues};
use warren_replication::record;
use warren_types::{QueueId, WallTime};

use super::branches::Branches;
use super::contents::QueueRequest;
use super::declarations::Missed;
use super::heads::{self, Head};
use super::manifest::{ListedQueue, Manifest, ScopedName};
use super::marker::{self, Marker};
use super::{ArchiveError, CLOCK_MARGIN, RestorePoints, cluster_time, document, rfc3339, unless_lost};
use crate::Backups;

impl Backups {
    /// See [`RestorePoints::view`].
    #[must_use]
    pub fn archive_view(&self) -> ArchiveView {
        self.points.as_ref().map(RestorePoints::view).unwrap_or_default()
    }

    pub(super) fn bucket(&self) -> Result<&Bucket, ArchiveError> {
        self.points.as_ref().and_then(|points| points.archiver.bucket()).ok_or(ArchiveError::NoBucket)
    }

    /// Plans a restore to a time in milliseconds since 1970, or else to the restorable point. `cluster` selects one of
    /// several clusters in the bucket.
    ///
    /// # Errors
    /// The cluster is ambiguous, the time is outside its window, or the bucket cannot be read.
    pub async fn archive_plan(
        &self,
        cluster: Option<&str>,
        time_millis: Option<u64>,
    ) -> Result<ArchivePlan, ArchiveError> {
        let bucket = self.bucket()?;
        let time = time_millis.map(WallTime::from_millis);
        let mut damage = Vec::new();
        let marker = select_marker(bucket, cluster, time, &mut damage).await?;
        plan(bucket, &marker, time, damage).await
    }
}

/// Plans a restore from one marker. `damage` has the lost objects that are known so far.
pub(super) async fn plan(
    bucket: &Bucket,
    marker: &Marker,
    time: Option<WallTime>,
    mut damage: Vec<String>,
) -> Result<ArchivePlan, ArchiveError> {
    let time = check_time(marker, time).map_err(ArchiveError::NotRestorable)?;
    let (reading, clock) = marker.timeline.locate(time);
    let (earlier, later) = marker.manifests.split_at(marker.manifests.partition_point(|it| it.period().end <= reading));
    let too_early = || ArchiveError::NotRestorable(format!("{} is before the restore window", rfc3339(time)));
    let current = earlier.last().ok_or_else(too_early)?;
    let mut manifest: Manifest = document::get_either(bucket, &current.key(marker.cluster)).await?;
    let common_point = marker.point.unwrap_or(WallTime::EPOCH).min(time);
    let point = later.first().map_or(common_point, |next| next.point.min(common_point));
    let mut heads = heads::read(bucket, marker, point, &mut damage).await?;
    let mut short_lived = ShortLivedQueues::default();
    // A manifest is dated after its export, so a queue that was declared during the export is in the one after it.
    for next in &later[..later.iter().take_while(|next| next.period().start < reading).count()] {
        let mut next: Manifest = document::get_either(bucket, &next.key(marker.cluster)).await?;
        if let Some(Missed { queues, .. }) = next.missed.take() {
            short_lived.named.extend(queues.named);
            short_lived.has_unnamed |= queues.has_unnamed;
        }
        // A policy of the next manifest may have applied at the time, unless the point has passed it without a head.
        let archived: BTreeSet<QueueId> = next.queues.iter().filter(|it| it.is_archived).map(|it| it.id).collect();
        for queue in manifest.queues.iter_mut().filter(|queue| archived.contains(&queue.id)) {
            queue.is_archived |= common_point < time || heads.contains_key(&queue.id);
        }
        let precedes = |stamp: WallTime| stamp <= time && !clock.may_be_backdated(stamp);
        add_declared(bucket, &mut manifest, next, &mut heads, precedes, &mut damage).await?;
    }
    // The restorable point vouches only for the queues that were still archived when it passed the time.
    let mut vouched: Option<BTreeSet<QueueId>> = None;
    if let Some(last) = later.iter().rfind(|later| later.point < time) {
        let last: Manifest = document::get_either(bucket, &last.key(marker.cluster)).await?;
        vouched = Some(last.queues.iter().filter(|queue| queue.is_archived).map(|queue| queue.id).collect());
    }
    let rolled_back_from = marker.rolled_back.iter().find(|it| it.start < time && time < it.end).map(|it| it.start);
    let queues = manifest.queues.into_iter().map(|ListedQueue { id, vhost, name, kind, is_archived, .. }| {
        let is_dropped = vouched.as_ref().is_some_and(|vouched| !vouched.contains(&id));
        let heads = heads.remove(&id).unwrap_or_default();
        let request = QueueRequest {
            cluster: marker.cluster,
            queue: id,
            kind,
            branches: Branches::at(time, &heads),
            head: heads.into_iter().next().or_else(|| is_dropped.then(Head::default)),
            time,
            complete_at: if is_dropped { point } else { common_point },
            clock: clock.clone(),
            rolled_back_from,
            expired_until: Some(marker.partial_window.since_for(id)).filter(|since| time < *since),
        };
        ArchivedQueue { id: id.0, vhost, name, request: is_archived.then(|| document::to_json(&request)) }
    });
    let cluster = manifest.cluster;
    let definitions = manifest.definitions;
    Ok(ArchivePlan {
        cluster,
        number: marker.cluster,
        time: time.as_millis(),
        definitions,
        queues: queues.collect(),
        short_lived,
        damage,
    })
}

/// Finds the newest marker of the wanted cluster. Copies of a cluster have the ID of their controller as a suffix.
async fn select_marker(
    bucket: &Bucket,
    wanted: Option<&str>,
    time: Option<WallTime>,
    damage: &mut Vec<String>,
) -> Result<Marker, ArchiveError> {
    let mut choices = Vec::new();
    let mut matching = Vec::new();
    for directory in bucket.directories("").await? {
        let cluster = u64::from_str_radix(&directory, 16).ok().filter(|id| cluster_directory(*id) == directory);
        let Some(cluster) = cluster else { continue };
        let mut markers = Vec::new();
        let is_wanted = wanted.is_none_or(|wanted| wanted.starts_with(&directory));
        for keys in marker::list(bucket, cluster).await?.into_values() {
            let marker = marker::newest(bucket, &keys).await;
            let report = |error| {
                if is_wanted {
                    damage.push(error);
                }
            };
            if let Some(marker) = unless_lost(marker, report)? {
                markers.push(marker);
            }
        }
        let newest: Vec<_> = markers.iter().filter(|it| !markers.iter().any(|other| other.succeeds(it))).collect();
        let current = time.and_then(|time| current_at(time, &newest, &markers));
        for &marker in &newest {
            let full = format!("{directory}-{:016x}", marker.controller);
            let point = marker.latest().map_or_else(|| "nothing yet".to_owned(), |it| format!("up to {}", rfc3339(it)));
            choices.push(format!("{} ('{}', {point})", if newest.len() > 1 { &full } else { &directory }, marker.name));
            let is_current = current.is_none_or(|current| current.controller == marker.controller);
            if wanted == Some(full.as_str()) || is_current && wanted.is_none_or(|wanted| wanted == directory) {
                matching.push(marker.clone());
            }
        }
    }
    let url = bucket.url();
    let choices = choices.join(", ");
    // A damaged marker may be that of another cluster.
    let reason = match (matching.pop(), wanted, damage.first()) {
        (Some(marker), ..) if matching.is_empty() && (wanted.is_some() || damage.is_empty()) => return Ok(marker),
        (None, _, Some(damage)) => damage.clone(),
        (Some(_), _, Some(damage)) => format!("{damage}; select a cluster with --from-cluster: {choices}"),
        (Some(_), ..) => format!("{url} has several clusters; select one with --from-cluster: {choices}"),
        (None, Some(wanted), _) if !choices.is_empty() => format!("{url} has no cluster {wanted}, only {choices}"),
        (None, ..) => format!("{url} has no archive: no cluster has archived a queue there yet"),
    };
    Err(ArchiveError::NotRestorable(reason))
}

/// Among the newest markers of a cluster's branches, finds the one that was current at a time. A rollback starts a branch
/// after the previous one has stopped. There is no result if branches ran concurrently, as copies do.
fn current_at<'a>(time: WallTime, newest: &[&'a Marker], all: &[Marker]) -> Option<&'a Marker> {
    let mut branches = newest.to_vec();
    branches.sort_by_cached_key(|branch| first_start(branch, newest, all));
    // The history that several branches share belongs to the earliest of them.
    let start = |nth: usize| first_start(branches[nth], &branches[..nth], all);
    let is_sequential = (1..branches.len()).all(|nth| branches[nth - 1].last_reading().time < start(nth));
    let current = (0..branches.len()).rfind(|nth| start(*nth) <= time).unwrap_or(0);
    branches.get(current).copied().filter(|_| is_sequential)
}

/// When the first controller of a branch started that precedes none of the `others`.
fn first_start(branch: &Marker, others: &[&Marker], all: &[Marker]) -> WallTime {
    let is_shared = |marker: &Marker| others.iter().any(|it| it.controller != branch.controller && it.succeeds(marker));
    let own = all.iter().filter(|it| it.controller == branch.controller || branch.succeeds(it) && !is_shared(it));
    own.map(|it| it.started.unwrap_or(it.took_over.minus(CLOCK_MARGIN))).min().unwrap_or(WallTime::EPOCH)
}

fn check_time(marker: &Marker, time: Option<WallTime>) -> Result<WallTime, String> {
    let point = marker.latest().ok_or("the cluster has no restorable point yet: its first uploads are not complete")?;
    let time = time.unwrap_or(point);
    let problem = match time {
        time if (marker.since..=point).contains(&time) => return Ok(time),
        time if time < marker.since => "before the restore window",
        time if time > cluster_time() => "in the future",
        _ => "after the restorable point",
    };
    let [time, since, point] = [time, marker.since.max(marker.partial_window.since()), point].map(rfc3339);
    Err(format!("{time} is {problem}: choose a time from {since} to {point}, or `latest`"))
}

/// Adds the queues and routes that the next manifest introduces, because they may have existed at the requested time
/// already. `precedes` tells whether a timestamp was assigned up to that time.
async fn add_declared(
    bucket: &Bucket,
    manifest: &mut Manifest,
    next: Manifest,
    heads: &mut BTreeMap<QueueId, Vec<Head>>,
    precedes: impl Fn(WallTime) -> bool,
    damage: &mut Vec<String>,
) -> Result<(), BucketError> {
    let name = |queue: &ListedQueue| ScopedName { vhost: queue.vhost.clone(), name: queue.name.clone() };
    let known: BTreeSet<QueueId> = manifest.queues.iter().map(|queue| queue.id).collect();
    let kept: BTreeSet<QueueId> = next.queues.iter().map(|queue| queue.id).collect();
    let deleted: BTreeSet<_> = manifest.queues.iter().filter(|queue| !kept.contains(&queue.id)).map(name).collect();
    let mut added = next.queues;
    added.retain(|queue| !known.contains(&queue.id));
    // Of two queues with the same name, the later one counts from the first sign of its existence on.
    let mut replaced = BTreeSet::new();
    for queue in &added {
        // If the point has passed the time, a queue without a head was declared later.
        let heads = heads.entry(queue.id).or_insert_with(|| vec![Head::default()]);
        if !deleted.contains(&name(queue)) {
            continue;
        }
        // A queue that is empty or not archived has no entries in the bucket.
        if heads.iter().filter_map(|head| head.began).chain(queue.declared_by).any(&precedes) {
            replaced.insert(name(queue));
        } else if let Some(run) = heads.iter().rev().find_map(|head| head.runs.first().copied()) {
            let entries = bucket.read_entries(queue.id, run, run.first, 1).await;
            let entries = unless_lost(entries, |error| damage.push(error))?.unwrap_or_default();
            if entries.first().is_some_and(|entry| record::time(entry).map(WallTime::from_millis).is_ok_and(&precedes))
            {
                replaced.insert(name(queue));
            }
        }
    }
    manifest.queues.retain(|queue| kept.contains(&queue.id) || !replaced.contains(&name(queue)));
    added.retain(|queue| !deleted.contains(&name(queue)) || replaced.contains(&name(queue)));
    manifest.queues.extend(added);

    for kind in ["vhosts", "exchanges", "queues", "bindings"] {
        let Some(Value::Array(rows)) = manifest.definitions.get_mut(kind) else { continue };
        let key = |row: &Value| {
            let name = row["name"].as_str().map_or_else(|| row.to_string(), str::to_owned);
            ScopedName { vhost: row["vhost"].as_str().unwrap_or_default().to_owned(), name }
        };
        rows.retain(|row| kind != "queues" || !replaced.contains(&key(row)));
        let known: BTreeSet<_> = rows.iter().map(key).collect();
        let later = next.definitions[kind].as_array().into_iter().flatten();
        rows.extend(later.filter(|row| !known.contains(&key(row))).cloned());
    }
    Ok(())
}
