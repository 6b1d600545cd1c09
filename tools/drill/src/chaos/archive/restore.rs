//! Restores the queues as of a random time into an empty cluster, and checks them against the ledgers.

use std::sync::Arc;

use chrono::DateTime;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use warren_http_client::model::ArchiveView;
use warren_types::plural;

use super::{SETTLE_MARGIN, rfc3339};
use crate::chaos::faults::MAX_JUMP;
use crate::chaos::ledger::{Moment, now};
use crate::chaos::run::Run;
use crate::chaos::site::Site;
use crate::chaos::workload::{Clients, Running, restored};
use crate::{DrillError, Evidence};

/// How far the cluster's time may differ from the drill's without clock faults, in milliseconds.
const TOLERANCE: u64 = 500;

/// A cluster with restored queues.
pub(in crate::chaos) struct Restore {
    site: Site,
    /// Its time in RFC 3339.
    time: String,
    moment: Moment,
}

impl Site {
    /// The cluster's ID and its earliest restorable time, once the restorable point has reached `time`.
    fn restorable(&self, time: u64) -> Result<(String, u64), String> {
        let view: ArchiveView = self.client(0).get("/api/archive", &[]).map_err(|error| error.to_string())?;
        let parse = |text: &Option<String>| {
            u64::try_from(DateTime::parse_from_rfc3339(text.as_ref()?).ok()?.timestamp_millis()).ok()
        };
        match parse(&view.restorable_since) {
            Some(since) if parse(&view.restorable_at) >= Some(time) => Ok((view.cluster, since)),
            _ => Err(format!("it is before {}: {view:?}", rfc3339(time))),
        }
    }
}

impl Run<'_> {
    /// Restores a random time of a settled cluster. The check must wait until the flows are drained.
    pub(in crate::chaos) fn restore_archive(&self) -> Result<Option<Restore>, DrillError> {
        let Some(archive) = &self.archive else { return Ok(None) };
        let flows: Vec<_> = self.flows.iter().filter_map(|running| restored(&running.flow)).collect();
        let site = self.chaos.restore_target(&flows, &archive.settings())?;

        let source = self.sites.iter().find(|site| !site.was_standby).unwrap_or(&self.sites[0]);
        let skew = TOLERANCE + if archive.has_clock_jumped { MAX_JUMP.unsigned_abs() * 1000 } else { 0 };
        let first = archive.unambiguous_since.unwrap_or_else(now) + skew + SETTLE_MARGIN;
        let last = now().max(first);
        let (cluster, since) = self.chaos.await_value("the restorable point", || source.restorable(last))?;
        // This stops the window, so even its oldest time remains valid during a slow restore.
        archive.bucket.lock().is_read_only = true;
        let window = source.node(0).config.archive.restore_window.get().as_millis() as u64;
        let first = first.max(since).max((now() + skew).saturating_sub(window)).min(last);
        let at = StdRng::seed_from_u64(self.schedule.seed.into()).random_range(first..=last);
        let time = rfc3339(at);
        for flow in &flows {
            let restore = ["restore", "--at", &time, "--from-cluster", &cluster, "--messages-only"];
            let scope = ["--vhost", flow.vhost, "--queue", &flow.name];
            site.run(&[&restore[..], &scope].concat()).map_err(DrillError::Violation)?;
        }
        archive.bucket.lock().is_read_only = false;
        let moment = Moment { settled: at - skew - SETTLE_MARGIN, earliest: at - skew, latest: at + skew };
        Ok(Some(Restore { site, time, moment }))
    }

    /// Reads the restored queues, and compares them with the ledgers of the drained flows.
    pub(in crate::chaos) fn check_archive(&mut self, restore: Option<Restore>) -> Result<(), DrillError> {
        let (Some(archive), Some(Restore { site, time, moment })) = (&self.archive, restore) else { return Ok(()) };
        let mut clients = Clients::new(&self.chaos.runtime, 0);
        clients.connect_to(site.endpoints(0));
        let mut originals = Vec::new();
        let mut copies = Vec::<Arc<Running>>::new();
        for original in &self.flows {
            let Some(flow) = restored(&original.flow) else { continue };
            // The publisher appends one batch, whose arrival shows that all restored messages have been read.
            let copy = Running::new(flow, original.ledger.lock().continued());
            copy.begin_drain();
            clients.start(&copy);
            originals.push(original);
            copies.push(copy);
        }
        self.chaos.await_flows("the ends of the restored queues", &copies, Running::undrained)?;
        let mut live = 0;
        let mut acknowledged = 0;
        let mut later = 0;
        for (original, copy) in originals.iter().zip(&copies) {
            let checked = original.ledger.lock().check_restored(&copy.ledger.lock(), moment);
            let checked = checked.map_err(|it| DrillError::Violation(format!("{} at {time}: {it}", copy.flow.name)))?;
            live += checked.live;
            acknowledged += checked.acknowledged;
            later += checked.later;
        }
        let observed = format!(
            "{} have all {live} messages of that time, and none of {acknowledged} acknowledged and {later} later ones",
            plural(copies.len(), "queue")
        );
        self.sites[0].record(Evidence { fault: format!("restore --at {time}"), observed });
        let observed = {
            let bucket = archive.bucket.lock();
            format!("uploads: {}, reads: {}, deletions: {}", bucket.uploads, bucket.reads, bucket.deletions)
        };
        self.sites[0].record(Evidence { fault: "archive".to_owned(), observed });
        site.check_logs()
    }
}
