//! Restores the queues as of a random time into an empty cluster, and checks them against the ledgers.

use std::sync::Arc;
use std::time::Duration;

use chrono::DateTime;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use warren_http_client::model::ArchiveView;
use warren_types::{WallTime, plural};

use super::{SETTLE_MARGIN, rfc3339};
use crate::chaos::faults::MAX_JUMP;
use crate::chaos::ledger::{RestoreBounds, now};
use crate::chaos::run::Run;
use crate::chaos::site::Site;
use crate::chaos::workload::{Clients, Running, restored};
use crate::{DrillError, Evidence};

/// How far the cluster's time may differ from the drill's without clock faults.
const TOLERANCE: Duration = Duration::from_millis(500);

/// A cluster with restored queues.
pub(in crate::chaos) struct Restore {
    site: Site,
    /// Its time in RFC 3339.
    time: String,
    bounds: RestoreBounds,
}

/// Reads a time in RFC 3339.
fn parse_time(text: &str) -> Option<WallTime> {
    let time = DateTime::parse_from_rfc3339(text).ok()?;
    u64::try_from(time.timestamp_millis()).ok().map(WallTime::from_millis)
}

impl Site {
    /// The cluster's ID and its earliest restorable time, once the restorable point has reached `time`.
    fn restorable(&self, time: WallTime) -> Result<(String, WallTime), String> {
        let view: ArchiveView = self.client(0).get("/api/archive", &[]).map_err(|error| error.to_string())?;
        let since = view.restorable_since.as_deref().and_then(parse_time);
        let point = view.restorable_at.as_deref().and_then(parse_time);
        match since {
            Some(since) if point >= Some(time) => Ok((view.cluster, since)),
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
        let jump = if archive.has_clock_jumped { Duration::from_secs(MAX_JUMP.unsigned_abs()) } else { Duration::ZERO };
        let skew = TOLERANCE + jump;
        let first = archive.unambiguous_since.unwrap_or_else(now).plus(skew).plus(SETTLE_MARGIN);
        let last = now().max(first);
        let (cluster, since) = self.chaos.await_value("the restorable point", || source.restorable(last))?;
        // This stops the window, so even its oldest time remains valid during a slow restore.
        archive.bucket.lock().is_read_only = true;
        let window = source.node(0).config.archive.restore_window.get();
        let window_start = now().plus(skew).minus(window);
        let first = first.max(since).max(window_start).min(last);
        let mut random = StdRng::seed_from_u64(self.schedule.seed.into());
        let at = WallTime::from_millis(random.random_range(first.as_millis()..=last.as_millis()));
        let time = rfc3339(at);
        for flow in &flows {
            let restore = ["restore", "--at", &time, "--from-cluster", &cluster, "--messages-only"];
            let scope = ["--vhost", flow.vhost, "--queue", &flow.name];
            site.run(&[&restore[..], &scope].concat()).map_err(DrillError::Violation)?;
        }
        archive.bucket.lock().is_read_only = false;
        let earliest = at.minus(skew);
        let bounds = RestoreBounds { settled: earliest.minus(SETTLE_MARGIN), earliest, latest: at.plus(skew) };
        Ok(Some(Restore { site, time, bounds }))
    }

    /// Reads the restored queues, and compares them with the ledgers of the drained flows.
    pub(in crate::chaos) fn check_archive(&mut self, restore: Option<Restore>) -> Result<(), DrillError> {
        let Some(archive) = &self.archive else { return Ok(()) };
        let Some(Restore { site, time, bounds }) = restore else { return Ok(()) };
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
            let checked = original.ledger.lock().check_restored(&copy.ledger.lock(), bounds);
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
