//! The *head* of a queue lists the runs that its log has committed. Each process publishes the heads of the queues that
//! it leads, in pages, and rewrites only the pages that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use warren_archive::Completeness;
use warren_bucket::keys::cluster_directory;
use warren_bucket::{Bucket, BucketError};
use warren_membership::History;
use warren_replication::archive::Run;
use warren_shard::step::ArchiveProgress;
use warren_types::{Epoch, Index, QueueId, WallTime};

use super::marker::Marker;
use super::{document, is_ahead, unless_lost};

const QUEUES_PER_PAGE: usize = 1_024;
/// All pages are rewritten after this time, which replaces damaged ones.
pub(super) const REWRITE_PERIOD: Duration = Duration::from_secs(86_400);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) epoch: Epoch,
    /// Empty if the queue had nothing to upload.
    pub(super) runs: Vec<Run>,
    /// The last archived entry.
    pub(super) end: Index,
    /// The writer of the newest checkpoint need not have a run, so this identifies the checkpoint.
    pub(super) checkpoint: Option<warren_replication::archive::ArchivedCheckpoint>,
    /// The author led in this epoch by this time. Release 0.5.0 lacks this and the following fields.
    pub(super) began: Option<WallTime>,
    /// The archive may lack the changes after this time. If a page has none, the author's `confirmed_at` applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lacks_after: Option<WallTime>,
    /// The author's heads from before a gap, or before the log or the archive restarted from an earlier state, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) earlier: Vec<Self>,
}

impl Head {
    /// Whether this archive is known to include that of an earlier epoch.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        let has_checkpoint = self.checkpoint == earlier.checkpoint && self.end >= earlier.end;
        earlier.end == Index(0) || has_checkpoint || earlier.runs.last().is_some_and(|last| self.has_end_of(last))
    }

    fn has_end_of(&self, other: &Run) -> bool {
        self.runs.iter().any(|run| run.writer == other.writer && run.last >= other.last)
    }

    /// Whether restores to the times of this earlier head still need it (§7.2): a rewind has dropped its entries, or a gap
    /// follows them. The entries up to `expired` are needed by none.
    fn breaks_with(&self, earlier: &Self, expired: Index) -> bool {
        let Some(last) = earlier.runs.last().filter(|last| last.last > expired) else { return false };
        let next = self.runs.iter().find(|run| run.last > last.last);
        let has_gap = next.is_some_and(|run| run.first > last.last.next());
        earlier.lacks_after > Some(WallTime::EPOCH) && (has_gap || !self.has_end_of(last))
    }

    /// Limits the time up to which the head counts as complete.
    fn limit(&mut self, time: WallTime) {
        self.lacks_after = Some(self.lacks_after.map_or(time, |known| known.min(time)));
    }
}

/// A node's knowledge of a queue that it leads.
pub(super) struct Observation {
    pub(super) progress: ArchiveProgress,
    /// The archiver's assessment, which precedes `progress`.
    pub(super) completeness: Option<Completeness>,
    /// The epoch of the last unclean election.
    pub(super) unclean: Epoch,
}

impl Observation {
    /// `None` if the archive was rewound to its start, because a restore would take it for that of an empty queue.
    fn into_head(self, previous: Option<Head>, now: WallTime) -> Option<Head> {
        let ArchiveProgress { epoch, archive, is_archiving, .. } = self.progress;
        let archive = archive.unwrap_or_default();
        if archive.end == Index(0) && archive.uploaded_bytes > 0 {
            return None;
        }
        let completeness = self.completeness.filter(|it| is_archiving && it.epoch == epoch);
        let mut head = Head {
            epoch,
            runs: archive.runs,
            end: archive.end,
            checkpoint: archive.checkpoint,
            began: Some(now),
            lacks_after: completeness.map_or(Some(WallTime::EPOCH), |it| it.lacks_after),
            earlier: Vec::new(),
        };
        let Some(mut previous) = previous else { return Some(head) };
        head.earlier = std::mem::take(&mut previous.earlier);
        let has_forked = previous.epoch != epoch && (previous.epoch < self.unclean || !head.continues(&previous));
        if has_forked || head.breaks_with(&previous, archive.expired) {
            head.earlier.insert(0, previous);
            return Some(head);
        }
        if previous.epoch == epoch {
            head.began = previous.began;
        }
        if head.lacks_after.is_some() && head.end >= previous.end {
            head.lacks_after = head.lacks_after.max(previous.lacks_after);
        }
        Some(head)
    }
}

type Page = BTreeMap<QueueId, Head>;

#[derive(Serialize, Deserialize)]
struct StoredPage<P> {
    /// Grows with each write of the author.
    version: u64,
    history: History,
    heads: P,
}

pub(super) fn directory(cluster: u64) -> String {
    format!("{}/heads", cluster_directory(cluster))
}

fn author_directory(cluster: u64, author: u64) -> String {
    format!("{}/{author:016x}", directory(cluster))
}

pub(super) fn key(cluster: u64, author: u64, page: usize) -> String {
    format!("{}/{page:06}", author_directory(cluster, author))
}

/// The heads that this process publishes.
#[derive(Debug, Default)]
pub(super) struct Heads {
    pages: Vec<Page>,
    page_of: BTreeMap<QueueId, usize>,
    /// The queues that are no longer archived here, and since when. A deleted queue stays restorable through its head.
    retired: BTreeMap<QueueId, WallTime>,
    unwritten: BTreeSet<usize>,
    version: u64,
    rounds: u64,
    /// The catalog has confirmed the leaderships of all heads that are not retired up to this time.
    confirmed_at: WallTime,
}

impl Heads {
    /// Records a queue's progress. Returns whether [`Self::epoch`] has changed.
    pub(super) fn update(&mut self, queue: QueueId, observed: Option<Observation>, now: WallTime) -> bool {
        let before = self.epoch(queue);
        let observed = observed.filter(|observed| observed.progress.may_archive);
        let is_archiving = observed.as_ref().is_some_and(|observed| observed.progress.is_archiving);
        let mut previous = self.page_of.get(&queue).and_then(|page| self.pages[*page].get(&queue)).cloned();
        if let Some(previous) = &mut previous {
            previous.limit(self.confirmed_at);
        }
        let next = observed.and_then(|observed| observed.into_head(previous.clone(), now));
        if let Some(head) = next.or(previous) {
            self.insert(queue, head);
        }
        if is_archiving {
            self.retired.remove(&queue);
        } else if self.page_of.contains_key(&queue) {
            self.retired.entry(queue).or_insert(now);
        }
        self.epoch(queue) != before
    }

    fn insert(&mut self, queue: QueueId, head: Head) {
        let with_room = || self.pages.iter().position(|page| page.len() < QUEUES_PER_PAGE).unwrap_or(self.pages.len());
        let page = *self.page_of.entry(queue).or_insert_with(with_room);
        self.pages.resize_with(self.pages.len().max(page + 1), Page::new);
        if self.pages[page].get(&queue) != Some(&head) {
            self.pages[page].insert(queue, head);
            self.unwritten.insert(page);
        }
    }

    /// The epoch in which this process archives the queue, if it does.
    pub(super) fn epoch(&self, queue: QueueId) -> Option<Epoch> {
        let page = self.page_of.get(&queue).filter(|_| !self.retired.contains_key(&queue))?;
        Some(self.pages[*page].get(&queue)?.epoch)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.page_of.is_empty()
    }

    /// Confirms the heads up to `time`, unless a catalog from after that time shows that one of their epochs has ended.
    /// Returns the last confirmed time.
    pub(super) fn confirm(&mut self, time: WallTime, current_epoch: impl Fn(QueueId) -> Option<Epoch>) -> WallTime {
        if is_ahead(self.confirmed_at, time) {
            // The clock was set back, so these times would vouch for messages that are yet to come.
            let forget = |head: &mut Head| {
                head.lacks_after = head.lacks_after.map(|it| if it > time { WallTime::EPOCH } else { it })
            };
            for head in self.pages.iter_mut().flat_map(Page::values_mut) {
                forget(head);
                head.earlier.iter_mut().for_each(forget);
            }
            self.unwritten.extend(0..self.pages.len());
            self.confirmed_at = WallTime::EPOCH;
        }
        let mut led = self.pages.iter().flatten().filter(|(queue, _)| !self.retired.contains_key(queue));
        if led.all(|(queue, head)| current_epoch(*queue) == Some(head.epoch)) {
            self.confirmed_at = time;
        }
        self.confirmed_at
    }

    /// Drops the heads that were retired before the earliest restorable time, and has all pages written again.
    pub(super) fn renew(&mut self, since: WallTime) {
        for head in self.pages.iter_mut().flat_map(Page::values_mut) {
            let successors = std::iter::once(&*head).chain(&head.earlier);
            let needed = successors.take_while(|successor| successor.began >= Some(since)).count();
            head.earlier.truncate(needed);
        }
        for (queue, _) in self.retired.extract_if(.., |_, retired| *retired < since) {
            if let Some(page) = self.page_of.remove(&queue) {
                self.pages[page].remove(&queue);
            }
        }
        self.unwritten.extend(0..self.pages.len());
    }

    /// Writes the changed and the lost pages, and returns the number of all pages.
    pub(super) async fn write(
        &mut self,
        bucket: &Bucket,
        cluster: u64,
        author: u64,
        history: &History,
    ) -> Result<usize, BucketError> {
        self.rounds += 1;
        if self.rounds.is_multiple_of(document::CHECK_ROUNDS) && self.unwritten.len() < self.pages.len() {
            let listing = bucket.list(&author_directory(cluster, author)).await?;
            let is_lost = |page: &usize| !document::has_copies(&listing, &key(cluster, author, *page));
            self.unwritten.extend((0..self.pages.len()).filter(is_lost));
        }
        while let Some(&page) = self.unwritten.first() {
            self.version += 1;
            let stored = StoredPage { version: self.version, history: history.tail(), heads: &self.pages[page] };
            document::put_twice(bucket, &key(cluster, author, page), document::encode(&stored)).await?;
            self.unwritten.remove(&page);
        }
        Ok(self.pages.len())
    }
}

/// Reads each queue's heads, newest first. Lost pages are added to `damage`, unless their author had retired before
/// `point`: the restorable point passed that time only after its successors had published the heads of all queues.
pub(super) async fn read(
    bucket: &Bucket,
    marker: &Marker,
    point: WallTime,
    damage: &mut Vec<String>,
) -> Result<BTreeMap<QueueId, Vec<Head>>, BucketError> {
    let mut all = BTreeMap::<_, Vec<Head>>::new();
    for (id, author) in &marker.authors {
        let mut superseded = Vec::new();
        let damage =
            if author.retired_at.is_some_and(|retired| retired < point) { &mut superseded } else { &mut *damage };
        for page in 0..author.pages {
            let page = read_page(bucket, &key(marker.cluster, *id, page), damage).await?;
            // A copy of a cluster inherits authors that continue to write for the original.
            let Some(page) = page.filter(|page| !page.history.contradicts(&marker.history)) else { continue };
            for (queue, mut newest) in page.heads {
                for mut head in std::mem::take(&mut newest.earlier).into_iter().chain([newest]) {
                    head.limit(author.confirmed_at);
                    all.entry(queue).or_default().push(head);
                }
            }
        }
    }
    for heads in all.values_mut() {
        heads.sort_by_key(|head| std::cmp::Reverse((head.epoch, head.began)));
    }
    Ok(all)
}

/// Reads the newer of a page's intact copies: a write that has timed out may still replace a later one.
async fn read_page(
    bucket: &Bucket,
    key: &str,
    damage: &mut Vec<String>,
) -> Result<Option<StoredPage<Page>>, BucketError> {
    let mut intact = Vec::<StoredPage<Page>>::new();
    let mut errors = Vec::new();
    for key in document::copies(key) {
        let page = document::get::<StoredPage<Page>>(bucket, &key).await;
        intact.extend(unless_lost(page, |error| errors.push(error))?);
    }
    if intact.is_empty() {
        damage.extend(errors);
    }
    Ok(intact.into_iter().max_by_key(|page| page.version))
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: QueueId = QueueId(1);

    fn ms(millis: u64) -> WallTime {
        WallTime::from_millis(millis)
    }

    fn head(began: WallTime) -> Head {
        Head { began: Some(began), ..Head::default() }
    }

    #[test]
    fn an_earlier_head_stays_until_its_successor_precedes_the_window() {
        let mut heads = Heads::default();
        heads.insert(QUEUE, Head { earlier: vec![head(ms(200)), head(ms(100))], ..head(ms(300)) });
        for (since, needed) in [(200, vec![head(ms(200)), head(ms(100))]), (300, vec![head(ms(200))]), (301, vec![])] {
            heads.renew(ms(since));
            assert_eq!(heads.pages[0][&QUEUE].earlier, needed, "since {since}");
        }
    }

    #[test]
    fn a_retired_head_stays_until_it_precedes_the_window() {
        let mut heads = Heads::default();
        heads.insert(QUEUE, head(ms(100)));
        heads.insert(QueueId(2), head(ms(100)));
        heads.update(QueueId(2), None, ms(500));
        for (since, kept) in [(500, vec![QUEUE, QueueId(2)]), (501, vec![QUEUE])] {
            heads.unwritten.clear();
            heads.renew(ms(since));
            assert_eq!(Vec::from_iter(heads.pages[0].keys().copied()), kept);
            assert_eq!(Vec::from_iter(heads.page_of.keys().copied()), kept);
            assert!(heads.unwritten.contains(&0), "unchanged pages are written too");
        }
    }
}
