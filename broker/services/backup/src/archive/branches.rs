//! A queue's history is a tree: after an unclean election or a rollback, its log continues from an earlier state. The
//! branch that was current at a time is the one with the highest position up to that time (§7.6). An archive that
//! was uploaded again is a new branch too, which cannot be replayed to earlier times (§7.2).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_bucket::{Bucket, BucketError};
use warren_types::{Epoch, Index, WallTime};

use super::contents::QueueRequest;
use super::heads::Head;
use super::replay::{Ending, Past, replay};
use super::{ArchiveError, rfc3339};

/// The part of a queue's history that a restore to one time may need.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Branches {
    /// The heads that no later head continues, newest first.
    abandoned: Vec<Head>,
    /// The time up to which the leader of each epoch has archived its log. If it has rewound its archive, this is
    /// the time of its oldest head.
    points: BTreeMap<u64, WallTime>,
    /// The ends of the earlier heads that the newest one continues, and that were complete at the time.
    ends: Vec<CompleteEnd>,
}

/// The last entry of a head, and the time up to which that head is complete. A request states it as a pair.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(from = "(Index, WallTime)", into = "(Index, WallTime)")]
struct CompleteEnd {
    end: Index,
    point: WallTime,
}

impl From<(Index, WallTime)> for CompleteEnd {
    fn from((end, point): (Index, WallTime)) -> Self {
        Self { end, point }
    }
}

impl From<CompleteEnd> for (Index, WallTime) {
    fn from(CompleteEnd { end, point }: CompleteEnd) -> Self {
        (end, point)
    }
}

impl Branches {
    /// `heads` are sorted newest first.
    pub(super) fn at(time: WallTime, heads: &[Head]) -> Self {
        let points = heads.iter().filter_map(|head| Some((head.epoch.0, head.lacks_after?))).collect();
        let mut abandoned = Vec::new();
        for (successor, head) in heads.iter().zip(heads.iter().skip(1)) {
            if successor.began.is_some_and(|began| began <= time) && head.lacks_after < Some(time) {
                break;
            }
            if !heads.iter().take(1).chain(&abandoned).any(|later| later.continues(head)) {
                abandoned.push(head.clone());
            }
        }
        let continued = heads.iter().skip(1).filter(|head| heads[0].continues(head));
        let ends = continued.filter_map(|head| {
            let point = head.lacks_after.filter(|point| *point >= time)?;
            Some(CompleteEnd { end: head.end, point })
        });
        Self { abandoned, points, ends: ends.collect() }
    }

    /// The time up to which the newest head's entries up to `last` are known to be complete.
    fn point_through(&self, last: Index) -> WallTime {
        self.ends.iter().filter(|it| it.end <= last).map(|it| it.point).max().unwrap_or(WallTime::EPOCH)
    }

    /// The latest point of the epochs before `end`, or of all epochs, for a replay of this head.
    fn point(&self, head: &Head, end: Option<Epoch>) -> WallTime {
        let end = end.map_or(u64::MAX, |end| end.0);
        let own = head.lacks_after.filter(|_| head.epoch.0 < end);
        self.points.range(..end).map(|(_, point)| *point).chain(own).max().unwrap_or(WallTime::EPOCH)
    }
}

/// A period up to the requested time whose changes may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    /// Its start; [`WallTime::EPOCH`] if that is unknown.
    pub(super) from: WallTime,
    pub(super) cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Cause {
    #[error("its uploads were stalled, or ended with a deletion or a policy change")]
    NotUploaded,
    #[error("an unclean election, a rollback or a restart of its archive cut off its log")]
    Discarded,
    #[error("the cluster's clock was wrong")]
    Clock,
}

/// Replays the branch that was current at the requested time. Lost objects are reported in the result.
pub(super) async fn restore(bucket: &Bucket, request: &QueueRequest) -> Result<(Past, Option<Gap>), ArchiveError> {
    if let Some(since) = request.expired_until {
        let damage = Some(format!("its restore window begins at {}", rfc3339(since)));
        return Ok((Past { damage, ..Past::default() }, None));
    }
    let Some(newest) = &request.head else {
        let is_lost = request.complete_at >= request.time;
        let damage = is_lost.then(|| BucketError::Missing("the list of its objects".to_owned()).to_string());
        let gap = (!is_lost).then_some(Gap { from: request.complete_at, cause: Cause::NotUploaded });
        return Ok((Past { damage, ..Past::default() }, gap));
    };
    let mut best = replay_or_report(bucket, request, newest).await?;
    // The epochs that are known not to continue the log of `best`, if they are later than its position.
    let mut forks = Vec::from_iter(best.ending.fork());
    let mut damage = best.damage.clone();
    let mut abandoned = None;
    for head in &request.branches.abandoned {
        if best.ending == Ending::LaterEntry || best.position().epoch > head.epoch {
            break;
        }
        let past = replay_or_report(bucket, request, head).await?;
        forks.extend(past.ending.fork());
        damage = damage.or_else(|| past.damage.clone());
        if past.position() > best.position() || past.position() == best.position() && past.damage.is_none() {
            forks.push(head.epoch.next());
            best = past;
            abandoned = Some(head);
        } else if past.damage.is_some() {
            // The unreadable branch may have been the current one.
            best.damage = best.damage.or(past.damage);
        }
    }
    let fork = forks.into_iter().filter(|epoch| *epoch > best.position().epoch).min();
    let gap = find_gap(request, abandoned.unwrap_or(newest), &best, fork);
    if gap.is_some() || abandoned.is_none() {
        best.damage = best.damage.or(damage);
    }
    Ok((best, gap))
}

/// `past` is the replay of `head`, and `fork` is the first epoch that does not continue the replayed log.
fn find_gap(request: &QueueRequest, head: &Head, past: &Past, fork: Option<Epoch>) -> Option<Gap> {
    let after =
        |point: WallTime, cause| Some(Gap { from: point.max(past.time), cause }).filter(|gap| gap.from < request.time);
    let in_log = match past.ending {
        Ending::LaterEntry | Ending::Failover => None,
        Ending::UncertainTime => after(WallTime::EPOCH, Cause::Clock),
        Ending::Hole if request.head.as_ref() == Some(head) => {
            after(request.branches.point_through(past.position().index), Cause::NotUploaded)
        }
        Ending::Hole => after(WallTime::EPOCH, Cause::NotUploaded),
        Ending::Head if fork.is_none() => {
            after(request.branches.point(head, None).max(request.complete_at), Cause::NotUploaded)
        }
        Ending::Head | Ending::UncleanElection(_) => after(request.branches.point(head, fork), Cause::Discarded),
    };
    let skipped = request.clock.skipped_from.map(|from| Gap { from, cause: Cause::Clock });
    let rolled_back = request.rolled_back_from.map(|from| Gap { from, cause: Cause::Discarded });
    [in_log, skipped, rolled_back].into_iter().flatten().min_by_key(|gap| gap.from)
}

/// Only an unavailable bucket is an error, because a later attempt may succeed.
async fn replay_or_report(bucket: &Bucket, request: &QueueRequest, head: &Head) -> Result<Past, ArchiveError> {
    match replay(bucket, request, head).await {
        Err(error) if !error.is_temporary() => Ok(Past { damage: Some(error.to_string()), ..Past::default() }),
        result => result,
    }
}
