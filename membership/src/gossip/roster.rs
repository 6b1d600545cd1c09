//! Builds the [`Roster`] from the keys of the live processes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatId, NodeState};
use tokio::sync::watch;
use tokio::time::Instant;
use warren_catalog::health::Report;

use super::{ALARMS, Announcement, LINKS, LOAD, LastRecords, RECORD, REPORT, Roster, USAGE, from_json};
use crate::delays::Delays;
use crate::usage::Usage;

/// Keeps the roster up to date.
pub(super) struct RosterKeeper {
    roster: watch::Sender<Arc<Roster>>,
    last_records: Arc<LastRecords>,
    delays: Arc<Delays>,
    /// Some key changes in nearly every round, but rarely one that the roster uses. Parsing all links each time would take
    /// time quadratic in the number of nodes.
    parsed: BTreeMap<ChitchatId, Parsed>,
}

struct Parsed {
    /// See [`version`].
    version: u64,
    announcement: Option<Announcement>,
    /// When the detector has lost the process.
    lost_at: Option<Instant>,
}

impl RosterKeeper {
    pub(super) fn new(roster: watch::Sender<Arc<Roster>>, last_records: Arc<LastRecords>, delays: Arc<Delays>) -> Self {
        Self { roster, last_records, delays, parsed: BTreeMap::new() }
    }

    /// Publishes the announcements of these live processes. The detector does not learn from long pauses, so a process that
    /// it has lost stays for the [allowance](crate::delays), or for its own usual pauses.
    pub(super) fn update<'a>(&mut self, live: impl Iterator<Item = &'a NodeState>) {
        let mut has_changed = false;
        let mut before = std::mem::take(&mut self.parsed);
        for state in live {
            let version = version(state);
            let known = before.remove(state.chitchat_id()).filter(|known| known.version == version);
            has_changed |= known.is_none();
            let announcement = known.map_or_else(|| self.parse(state), |known| known.announcement);
            self.parsed.insert(state.chitchat_id().clone(), Parsed { version, announcement, lost_at: None });
        }
        for (id, mut lost) in before {
            let since = *lost.lost_at.get_or_insert_with(Instant::now);
            let usual_pause = lost.announcement.as_ref().map_or(Duration::ZERO, Announcement::tolerated_pause);
            if since.elapsed() >= self.delays.allowance().max(usual_pause) {
                has_changed = true;
            } else {
                self.parsed.insert(id, lost);
            }
        }
        if has_changed {
            self.publish();
        }
    }

    /// Whether the roster has a process that the detector has lost.
    pub(super) fn tolerates_a_silence(&self) -> bool {
        self.parsed.values().any(|parsed| parsed.lost_at.is_some())
    }

    fn parse(&self, state: &NodeState) -> Option<Announcement> {
        let announcement = announcement(state)?;
        let record = &announcement.record;
        self.last_records.lock().insert((record.cluster, record.node), record.clone());
        Some(announcement)
    }

    fn publish(&self) {
        let announcements = self.parsed.values().filter_map(|parsed| parsed.announcement.as_ref());
        let present = announcements.filter(|seen| !seen.record.leaving);
        let roster: Roster = present.map(|seen| (seen.record.process(), seen.clone())).collect();
        if !roster.is_empty() && **self.roster.borrow() != roster {
            self.roster.send_replace(Arc::new(roster));
        }
    }
}

/// Increases whenever a key that [`announcement`] reads is set.
fn version(state: &NodeState) -> u64 {
    let values = [RECORD, LOAD, ALARMS, LINKS, REPORT].into_iter().filter_map(|key| state.get_versioned(key));
    values.chain(state.iter_prefix(USAGE).map(|(_, value)| value)).map(|value| value.version).sum()
}

fn announcement(state: &NodeState) -> Option<Announcement> {
    Some(Announcement {
        started: state.chitchat_id().generation_id,
        record: from_json(state.get(RECORD)?)?,
        load: state.get(LOAD).and_then(from_json).unwrap_or_default(),
        alarms: state.get(ALARMS).and_then(from_json).unwrap_or_default(),
        usage: usage(state),
        report: Report {
            links: state.get(LINKS).and_then(from_json),
            ..state.get(REPORT).and_then(from_json).unwrap_or_default()
        },
    })
}

fn usage(state: &NodeState) -> Usage {
    let mut sum = Usage::default();
    for (_, part) in state.iter_prefix(USAGE) {
        from_json::<Usage>(&part.value).iter().for_each(|part| sum.add(part));
    }
    sum
}
