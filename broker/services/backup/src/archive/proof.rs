//! Proves regularly that the bucket has everything that a restore to the latest point needs.
//!
//! A proof plans that restore, and checks some queues in turn: it loads the checkpoint, finds every needed entry in a
//! listing, and reads a random sample. Uploads have verified all bytes once, and `restore --check` does so again.

use std::collections::BTreeMap;

use rand::seq::{IndexedRandom, SliceRandom};
use serde::{Deserialize, Serialize};
use warren_bucket::{Bucket, BucketError};
use warren_http_client::model::{ArchiveProof, ArchivedQueue};
use warren_replication::archive::Run;
use warren_types::{Index, QueueId};

use super::contents::QueueRequest;
use super::marker::Marker;
use super::plan::plan;
use super::{ArchiveError, branches, cluster_time, replay, rfc3339};

/// A proof begins no further queue after this many queues, or this many bytes of samples and listings.
const MAX_QUEUES: usize = 32;
const MAX_BYTES: usize = 32 << 20;
/// The number of objects per listing, and the approximate size of each one's description.
const PAGE: usize = 1_000;
const LISTED_BYTES: usize = 400;

/// The last check of a queue.
struct Check {
    /// The number of its proof.
    proof: u64,
    error: Option<String>,
    /// The entry whose sample could not be read. Another sample would hide the damage.
    suspect: Option<Index>,
}

/// A queue that failed its last check. The next controller repeats that check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    queue: u64,
    suspect: Option<Index>,
}

/// The proofs of one controller.
#[derive(Default)]
pub(super) struct Prover {
    proofs: u64,
    /// By queue ID.
    checks: BTreeMap<u64, Check>,
}

impl Prover {
    /// Checks the marker's latest point. There is no result if the bucket is unavailable, or the point cannot be requested.
    pub(super) async fn prove(&mut self, bucket: &Bucket, marker: &Marker) -> Option<ArchiveProof> {
        let mut proof = ArchiveProof { point: rfc3339(marker.latest()?), ..ArchiveProof::default() };
        let plan = match plan(bucket, marker, None, Vec::new()).await {
            Ok(plan) => plan,
            Err(ArchiveError::Bucket(error @ (BucketError::Missing(_) | BucketError::Damaged(_)))) => {
                return Some(ArchiveProof { error: Some(error.to_string()), ..proof });
            }
            Err(_) => return None,
        };
        let queues: BTreeMap<_, _> =
            plan.queues.iter().filter(|it| it.request.is_some()).map(|it| (it.id, it)).collect();
        self.checks.retain(|id, _| queues.contains_key(id));
        self.proofs += 1;
        let mut bytes = 0;
        for queue in self.due(queues.values().copied().collect()) {
            let request = serde_json::from_str(queue.request.as_deref()?).ok()?;
            let mut suspect = self.checks.get(&queue.id).and_then(|check| check.suspect);
            let error = match check_queue(bucket, request, &mut suspect, &mut bytes).await {
                Err(error) if error.is_temporary() => return None,
                result => {
                    result.err().map(|error| format!("queue '{}' in vhost '{}': {error}", queue.name, queue.vhost))
                }
            };
            self.checks.insert(queue.id, Check { proof: self.proofs, error, suspect });
            if bytes >= MAX_BYTES {
                break;
            }
        }
        let errors = || self.checks.values().filter_map(|check| check.error.as_ref());
        proof.queues = queues.len() as u64;
        proof.failed_queues = errors().count() as u64;
        proof.verified_queues = self.checks.len() as u64 - proof.failed_queues;
        proof.error = plan.damage.iter().chain(errors()).next().cloned();
        Some(proof)
    }

    /// The first failures. They are gossiped, so their number is limited.
    pub(super) fn failures(&self) -> Vec<Failure> {
        let failed = self.checks.iter().filter(|(_, check)| check.error.is_some());
        failed.map(|(&queue, check)| Failure { queue, suspect: check.suspect }).take(MAX_QUEUES).collect()
    }

    /// Takes over another controller's failures, so that proofs keep failing until these queues have passed.
    pub(super) fn inherit(&mut self, failures: &[Failure]) {
        for failure in failures {
            let check = self.checks.entry(failure.queue).or_insert(Check { proof: 0, error: None, suspect: None });
            if check.error.is_none() {
                check.error = Some("a queue failed an earlier proof, and has not been checked again".to_owned());
                check.suspect = failure.suspect;
            }
        }
    }

    /// The queues with the oldest checks. Failed ones get up to half of the turns, so that a repair shows soon.
    fn due<'a>(&self, mut queues: Vec<&'a ArchivedQueue>) -> Vec<&'a ArchivedQueue> {
        // Successive controllers must not all begin with the same queues.
        queues.shuffle(&mut rand::rng());
        queues.sort_by_key(|queue| self.checks.get(&queue.id).map(|check| check.proof));
        let has_failed = |id| self.checks.get(&id).is_some_and(|check| check.error.is_some());
        let mut due: Vec<_> = queues.extract_if(.., |queue| has_failed(queue.id)).take(MAX_QUEUES / 2).collect();
        due.extend(queues);
        due.truncate(MAX_QUEUES);
        due
    }
}

/// Adds the size of its reads to `bytes`.
async fn check_queue(
    bucket: &Bucket,
    mut request: QueueRequest,
    suspect: &mut Option<Index>,
    bytes: &mut usize,
) -> Result<(), ArchiveError> {
    let intact = |damage: Option<String>| damage.map_or(Ok(()), |damage| Err(ArchiveError::NotRestorable(damage)));
    let Some(head) = request.head.take() else {
        let (past, _) = branches::restore(bucket, &request).await?;
        return intact(past.damage);
    };
    let mut start = replay::start(bucket, &request, &head).await;
    if matches!(start, Err(ArchiveError::NotRestorable(_))) {
        // The archive of the newest branch may begin after the point.
        request.time = cluster_time();
        start = replay::start(bucket, &request, &head).await;
    }
    let replay::Past { needed, damage, .. } = start?;
    intact(damage)?;
    let runs = head.runs.iter().map(|run| Run { first: run.first.max(needed), ..*run });
    let runs: Vec<_> = runs.filter(|run| run.first <= run.last).collect();
    for run in &runs {
        check_listing(bucket, request.queue, *run, bytes).await?;
    }
    let run_of = |index: Index| runs.iter().find(|run| (run.first..=run.last).contains(&index));
    let random = runs.choose(&mut rand::rng()).map(|run| Index(rand::random_range(run.first.0..=run.last.0)));
    *suspect = suspect.filter(|index| run_of(*index).is_some()).or(random);
    if let Some(first) = *suspect
        && let Some(run) = run_of(first)
    {
        let sample = bucket.read_uncached(request.queue, *run, first).await?;
        *bytes += sample.iter().map(|entry| entry.len()).sum::<usize>();
    }
    *suspect = None;
    Ok(())
}

/// Checks that the listed objects hold all entries of a run. Objects may overlap.
async fn check_listing(bucket: &Bucket, queue: QueueId, run: Run, bytes: &mut usize) -> Result<(), BucketError> {
    let mut next = run.first;
    while next <= run.last {
        let objects = bucket.objects(queue, run.writer, next, PAGE).await?;
        *bytes += objects.len() * LISTED_BYTES;
        let reached =
            objects.iter().fold(next, |next, object| if object.first <= next { object.last.next() } else { next });
        if reached == next {
            return Err(BucketError::Missing(format!("the object with entry {next}")));
        }
        next = reached;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_controller_first_checks_the_queue_that_failed() {
        let mut predecessor = Prover::default();
        predecessor.checks.insert(3, Check { proof: 1, error: None, suspect: None });
        predecessor.checks.insert(700, Check { proof: 1, error: Some("damaged".to_owned()), suspect: Some(Index(9)) });
        let mut successor = Prover::default();
        successor.inherit(&predecessor.failures());

        let queue = |id| ArchivedQueue { id, vhost: "/".to_owned(), name: format!("q{id}"), request: None };
        let queues = Vec::from_iter((0..1_000).map(queue));
        assert_eq!(successor.due(queues.iter().collect())[0].id, 700);
        assert_eq!(successor.failures(), [Failure { queue: 700, suspect: Some(Index(9)) }]);
    }
}
