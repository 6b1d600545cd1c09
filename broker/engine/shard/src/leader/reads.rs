//! Which parts of the log the leader needs from the store, and where the answers go.

use bytes::Bytes;
use warren_message::Codec;
use warren_queue::Kind;
use warren_replication::replica::Replica;

use super::Leader;
use crate::bodies::{Budget, Destination};
use crate::cluster_view::ClusterView;
use crate::local_queue::Reader;
use crate::seek::ReadTarget;
use crate::settings::Settings;

impl Leader {
    /// The part of the log that this reader needs next, if any, and how many bytes of it.
    pub(crate) fn wanted(
        &mut self,
        reader: Reader,
        replica: &Replica,
        budget: &mut Budget,
        cluster: &ClusterView<'_>,
    ) -> Option<(ReadTarget, usize)> {
        let (queue, settings) = (self.queue.as_ref()?, cluster.settings);
        match reader {
            Reader::Intake => Some((self.intake.wanted()?, settings.read_bytes)),
            Reader::Bodies => {
                let moves_when_due = self.rules.kind == Kind::Delayed || self.rules.dead_letter.is_some();
                let predict = |destination, limit| match destination {
                    Destination::Consumers => queue.upcoming(limit),
                    Destination::Sites => queue.waiting_for_sites().chain(queue.upcoming(limit)).take(limit).collect(),
                    Destination::Mover => {
                        let later = queue.by_due_time().take(if moves_when_due { limit } else { 0 });
                        let later = later.filter(|offset| queue.is_ready(*offset));
                        self.transfers.upcoming(limit).into_iter().chain(later).take(limit).collect()
                    }
                };
                self.supply.bodies.wanted(predict, replica.log_bytes(), budget, settings)
            }
            _ if self.rules.kind == Kind::Delayed => None,
            Reader::Scan => Some((self.scan.as_mut()?.wanted()?, settings.read_bytes)),
            Reader::Statistics if self.has_served => {
                let bytes = if queue.unweighed().is_empty() { settings.read_bytes } else { settings.sample_bytes };
                Some((self.statistics.wanted(queue, &self.supply.bodies, cluster.now)?, bytes))
            }
            _ => None,
        }
    }

    /// The read was started under this request number.
    pub(crate) fn asked(&mut self, reader: Reader, request: u64, wanted: ReadTarget) {
        let seek = match reader {
            Reader::Intake => &mut self.intake.seek,
            Reader::Scan => &mut self.scan.get_or_insert_default().seek,
            Reader::Statistics => &mut self.statistics.seek,
            _ => &mut self.supply.bodies.seek,
        };
        seek.asked(request, wanted);
    }

    /// Entries that a reader asked for.
    pub(crate) fn read(
        &mut self,
        (reader, request): (Reader, u64),
        entries: &[Bytes],
        replica: &Replica,
        budget: &mut Budget,
        settings: &Settings,
    ) {
        let Some(queue) = &mut self.queue else { return };
        self.supply.find_bodiless(entries, replica.queue_state());
        match reader {
            Reader::Intake => self.intake.read(request, entries, queue, settings.codec),
            Reader::Scan => {
                self.scan.iter_mut().for_each(|scan| scan.read(request, entries, replica.commit(), budget, settings))
            }
            Reader::Statistics => self.statistics.read(request, entries, queue, replica, settings.codec),
            _ => {
                let log = (replica.queue_state().live(), replica.log_bytes());
                self.supply.bodies.read(request, entries, log, budget, settings);
            }
        }
    }

    /// The property `timestamp` of the message that is delivered next.
    pub(crate) fn head_timestamp(&self, codec: &dyn Codec) -> Option<u64> {
        self.statistics.head_timestamp(self.queue.as_ref()?, &self.supply.bodies, codec)
    }
}
