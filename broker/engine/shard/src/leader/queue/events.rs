//! Passes the inputs from within the node to the parts: commits, catalog changes, the mover's reports and reads.

use std::sync::Arc;

use bytes::Bytes;
use warren_queue::Rules;
use warren_replication::exit::Exit;
use warren_replication::queue_state::QueueState;
use warren_replication::replica::Replica;
use warren_replication::step::Committed;
use warren_types::{Assignment, Offset, mutate};

use super::{Leader, Shared, Stage};
use crate::bodies::Destination;
use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::leader::Log;
use crate::local_queue::Reader;
use crate::seek::{ReadTarget, Seek};
use crate::settings::Settings;
use crate::step::Deferral;

impl Leader {
    /// Applies a committed entry to the queue, and notifies the entry nodes that wait for it.
    pub(crate) fn committed(
        &mut self,
        committed: Committed,
        state: &QueueState,
        budget: &mut Budget,
        cluster: &Cluster,
    ) {
        let Self { shared, takeover, admission, dispatch, retirement, lifecycle } = self;
        let Committed { index, first_offset: Offset(first), weights, entry, .. } = committed;
        let settings = &cluster.settings;
        admission.committed(state.next_offset());
        shared.queries.committed(index);
        lifecycle.committed(index);
        if shared.stage == Stage::Inheriting {
            let is_inherited_log_committed = index >= takeover.fence.inherited;
            mutate!(ServeBeforeInherited: let is_inherited_log_committed = true);
            if is_inherited_log_committed {
                takeover.inherit(shared, state, dispatch.recipients.inherit(state, cluster.now), cluster);
                dispatch.inherit(&mut shared.queue, state);
                retirement.inherit(state);
                lifecycle.inherit(state, takeover.fence.is_continuous, &shared.rules, cluster.clock());
            }
            return;
        }
        if !weights.is_empty() {
            if let Some(entry) = &entry {
                shared.traces.kept(entry, &shared.assignment);
            }
            if let Some(entry) = entry.as_ref().filter(|_| !shared.is_congested(cluster)) {
                shared.bodies.committed(entry, weights.len(), shared.queue.counts(), budget, settings);
                if let Some(scan) = dispatch.scan.as_mut().filter(|_| !shared.bodies.contains(first)) {
                    scan.committed(index, entry, budget, settings);
                }
            }
            shared.intake.committed(
                &mut shared.queue,
                first,
                &weights,
                committed.expiring,
                entry.as_ref(),
                settings.codec,
            );
            retirement.arrived(first);
            let time = state.time().min(cluster.wall);
            shared.statistics.arrivals.stored(first, time, || state.live().first().unwrap_or(first));
        }
        shared.queue.set_watermark(committed.watermark.0);
        retirement.settled(committed.settled, shared, state, budget);
        retirement.returned(committed.returned, shared, cluster.wall);
        committed
            .reserved
            .into_iter()
            .flat_map(|(_, offsets)| offsets)
            .for_each(|offset| shared.queue.reserved(offset));
        committed.reclaimed.into_iter().for_each(|offset| shared.queue.reclaimed(offset));
        committed.ignored.into_iter().for_each(|range| retirement.ignored(range, &mut shared.common.outboxes));
        shared.queries.answer_purges(&mut shared.common.outboxes);
    }

    /// The catalog has changed the assignment within this epoch.
    pub(crate) fn assigned(&mut self, assignment: &Arc<Assignment>, generation: u32) {
        self.takeover.fence.assigned(assignment);
        self.dispatch.recipients.set_generation(generation);
        self.shared.assignment = Arc::clone(assignment);
        self.lifecycle.reopen_if_changed(assignment.version);
    }

    /// Applies the queue's rules, which may have changed.
    pub(crate) fn adopt(&mut self, rules: &Arc<Rules>, log: &mut Log<'_>) {
        let Self { shared, admission, dispatch, retirement, lifecycle, .. } = self;
        if shared.rules == *rules {
            return;
        }
        let old = std::mem::replace(&mut shared.rules, Arc::clone(rules));
        lifecycle.adopt(&old, rules, log.clock.now);
        if old.standby {
            shared.common.limits.exempt_all(rules, log);
        }
        if old.single_active != rules.single_active {
            dispatch.recipients.add_all(&shared.queue, log.clock.now);
        }
        if old.partition != rules.partition {
            admission.resizing.restart(log);
        }
        shared.traces.turn_on(rules.traced);
        shared.queue.adopt(rules);
        let queue = (shared.stage != Stage::Inheriting).then_some(&mut shared.queue);
        shared.intake.adopt(Arc::clone(rules), queue, log.queue_state());
        retirement.adopt(shared, log);
    }

    /// A standby site has proposed an update of this queue.
    pub(crate) fn followed(&mut self, log: &mut Log<'_>) {
        self.takeover.followed(&mut self.shared, log);
    }

    /// The mover has completed these transfers.
    pub(crate) fn transferred(&mut self, offsets: Vec<Offset>, dropped: Option<Exit>, log: &mut Log<'_>) {
        self.retirement.transferred(offsets, dropped, &mut self.shared, log);
    }

    /// The mover could not complete these transfers.
    pub(crate) fn deferred(&mut self, deferrals: Vec<Deferral>) {
        deferrals.into_iter().for_each(|deferral| self.retirement.transfers.defer(deferral));
    }

    /// The part of the log that this reader needs next, if any, and how many bytes of it.
    pub(crate) fn wanted(
        &mut self,
        reader: Reader,
        replica: &Replica,
        budget: &mut Budget,
        cluster: &Cluster,
    ) -> Option<(ReadTarget, usize)> {
        let is_delay_queue = self.shared.is_delay_queue();
        let settings = &cluster.settings;
        let Shared { queue, rules, stage, intake, bodies, statistics, .. } = &mut self.shared;
        match reader {
            _ if *stage == Stage::Inheriting => None,
            Reader::Intake => Some((intake.wanted(replica)?, settings.read_bytes)),
            Reader::Bodies => {
                let moves_when_due = is_delay_queue || rules.dead_letter.is_some();
                let predict = |destination, limit| match destination {
                    Destination::Consumers => queue.upcoming(limit),
                    Destination::Sites => queue.waiting_for_sites().chain(queue.upcoming(limit)).take(limit).collect(),
                    Destination::Mover => {
                        let later = queue.by_due_time().take(if moves_when_due { limit } else { 0 });
                        let later = later.filter(|offset| queue.is_ready(*offset));
                        self.retirement.transfers.upcoming(limit).into_iter().chain(later).take(limit).collect()
                    }
                };
                bodies.wanted(predict, replica.log_bytes(), budget, settings)
            }
            _ if is_delay_queue => None,
            Reader::Scan => Some((self.dispatch.scan.as_mut()?.wanted()?, settings.read_bytes)),
            Reader::Statistics if *stage == Stage::Serving && !intake.awaits_bucket() => {
                let bytes = if queue.unweighed().is_empty() { settings.read_bytes } else { settings.sample_bytes };
                Some((statistics.wanted(queue, bodies, cluster.now)?, bytes))
            }
            _ => None,
        }
    }

    /// This reader's position in the log, if the reader exists.
    pub(crate) fn seek(&mut self, reader: Reader) -> Option<&mut Seek> {
        Some(match reader {
            Reader::Intake => &mut self.shared.intake.seek,
            Reader::Scan => &mut self.dispatch.scan.as_mut()?.seek,
            Reader::Statistics => &mut self.shared.statistics.seek,
            _ => &mut self.shared.bodies.seek,
        })
    }

    /// Passes the result of a read to its reader.
    pub(crate) fn read(
        &mut self,
        reader: Reader,
        request: u64,
        entries: &[Bytes],
        replica: &Replica,
        budget: &mut Budget,
        settings: &Settings,
    ) {
        let Shared { queue, stage, intake, bodies, statistics, .. } = &mut self.shared;
        if *stage == Stage::Inheriting {
            return;
        }
        self.retirement.find_bodiless(entries, replica.queue_state());
        match (reader, &mut self.dispatch.scan) {
            (Reader::Intake, _) => intake.read(request, entries, queue, settings.codec),
            (Reader::Scan, Some(scan)) => scan.read(request, entries, replica.commit(), budget, settings),
            (Reader::Scan, None) => {}
            (Reader::Statistics, _) => statistics.read(request, entries, queue, replica),
            _ => bodies.read(request, entries, replica.queue_state().live(), replica.log_bytes(), budget, settings),
        }
    }
}
