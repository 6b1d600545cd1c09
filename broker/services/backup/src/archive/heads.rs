//! The *head* of a queue lists the runs that its log has committed. Each process publishes the heads of the queues that
//! it leads, in pages, and rewrites only the pages that have changed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_bucket::keys::cluster_directory;
use warren_bucket::{Bucket, BucketError};
use warren_membership::History;
use warren_replication::archive::Run;
use warren_replication::types::{Epoch, Index, QueueId};
use warren_shard::step::ArchiveProgress;

use super::marker::Marker;
use super::{document, unless_lost};

const QUEUES_PER_PAGE: usize = 1_024;
/// All pages are rewritten after this many milliseconds, which replaces damaged ones.
pub(super) const REWRITE_PERIOD: u64 = 86_400_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    epoch: Epoch,
    /// Empty if the queue had nothing to upload.
    pub(super) runs: Vec<Run>,
    /// The last archived entry.
    pub(super) end: Index,
    /// The writer of the newest checkpoint need not have a run, so this identifies the checkpoint.
    pub(super) checkpoint: Option<warren_replication::archive::ArchivedCheckpoint>,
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
    retired: BTreeMap<QueueId, u64>,
    unwritten: BTreeSet<usize>,
    version: u64,
    rounds: u64,
}

impl Heads {
    /// Records a queue's progress. Returns whether [`Self::epoch`] has changed.
    pub(super) fn update(&mut self, queue: QueueId, progress: Option<ArchiveProgress>, now: u64) -> bool {
        let before = self.epoch(queue);
        let progress = progress.filter(|progress| progress.may_archive);
        let is_archiving = progress.as_ref().is_some_and(|progress| progress.is_archiving);
        if let Some(ArchiveProgress { epoch, archive, .. }) = progress {
            let archive = archive.unwrap_or_default();
            // A restore would take an archive that was rewound to its start for that of an empty queue.
            if archive.end > Index(0) || archive.uploaded_bytes == 0 {
                self.insert(
                    queue,
                    Head { epoch, runs: archive.runs, end: archive.end, checkpoint: archive.checkpoint },
                );
            }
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

    /// Drops the heads that were retired before the earliest restorable time, and has all pages written again.
    pub(super) fn renew(&mut self, since: u64) {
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

/// Reads the newest head of each queue. Lost pages are added to `damage`, unless their author had retired before
/// `point`: the restorable point passed that time only after its successors had published the heads of all queues.
pub(super) async fn read(
    bucket: &Bucket,
    marker: &Marker,
    point: u64,
    damage: &mut Vec<String>,
) -> Result<Page, BucketError> {
    let mut newest = Page::new();
    for (id, author) in &marker.authors {
        let mut superseded = Vec::new();
        let damage =
            if author.retired_at.is_some_and(|retired| retired < point) { &mut superseded } else { &mut *damage };
        for page in 0..author.pages {
            let page = read_page(bucket, &key(marker.cluster, *id, page), damage).await?;
            // A copy of a cluster inherits authors that continue to write for the original.
            let Some(page) = page.filter(|page| !page.history.contradicts(&marker.history)) else { continue };
            for (queue, head) in page.heads {
                if newest.get(&queue).is_none_or(|other| other.epoch < head.epoch) {
                    newest.insert(queue, head);
                }
            }
        }
    }
    Ok(newest)
}

/// Reads the newer of a page's intact copies: a write that has timed out may still replace a later one.
async fn read_page(
    bucket: &Bucket,
    key: &str,
    damage: &mut Vec<String>,
) -> Result<Option<StoredPage<Page>>, BucketError> {
    let (mut intact, mut errors) = (Vec::<StoredPage<Page>>::new(), Vec::new());
    for key in document::copies(key) {
        let page = document::get::<StoredPage<Page>>(bucket, &key).await;
        intact.extend(unless_lost(page, |error| errors.push(error))?);
    }
    if intact.is_empty() {
        damage.extend(errors);
    }
    Ok(intact.into_iter().max_by_key(|page| page.version))
}
