//! Archiving during a run: the steps that fault the `bucket`, which `s3` serves, and the `restore` to a random time.

mod bucket;
mod restore;
mod s3;

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use parking_lot::Mutex;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use warren_http_client::model::IncidentRow;
use warren_types::{WallTime, plural};

use self::bucket::{Bucket, BucketFault, Failure};
use super::Topology;
use super::ledger::now;
use super::run::Run;
use super::schedule::{Action, Step};
use super::site::{Setting, Site};
use super::workload::OFFLOADED;
use crate::{DrillError, Evidence, FaultError, Local};

/// The option that makes nodes upload often. Earlier releases lack it.
pub(super) const INTERVAL: Setting = Setting { key: "archive.interval", value: "1s" };
/// A restore ignores the acknowledgements of this period before its time.
pub(super) const SETTLE_MARGIN: Duration = Duration::from_secs(5);
const CREDENTIALS: &str = "credentials";
/// The directory of the bucket that holds a copy of all other objects.
const COPY: &str = "copy";
/// The delays of requests.
const DELAYS: [Duration; 3] = [Duration::from_millis(200), Duration::from_millis(1500), Duration::from_secs(6)];
/// How long a fault waits for a request before the drill ends the other faults, which may prevent all requests.
const REQUEST_WAIT: Duration = Duration::from_secs(3);

/// The bucket that all sites of a run share, and its server.
pub(super) struct Archive {
    listeners: JoinSet<()>,
    address: SocketAddr,
    bucket: Arc<Mutex<Bucket>>,
    directory: TempDir,
    /// The number of uploads at the last repair, until a later upload has been observed.
    healed_at: Option<usize>,
    /// The time since which one cluster has had all messages.
    unambiguous_since: Option<WallTime>,
    has_clock_jumped: bool,
}

/// Tells the incidents that bucket faults have caused from all others.
#[derive(Default)]
pub(super) struct Victims(Option<Arc<Mutex<Bucket>>>);

impl Victims {
    /// Whether an incident is explained by a lost or damaged object. `None` if it does not concern the bucket.
    pub(super) fn explain(&self, incident: &IncidentRow) -> Option<bool> {
        let bucket = self.0.as_ref().filter(|_| incident.text.contains("offloaded entry"))?.lock();
        // The key of a lost object is unknown to a reader that has not listed it.
        let mut directories = bucket.victims.iter().filter_map(|key| key.rsplit_once('/'));
        Some(directories.any(|(directory, _)| incident.text.contains(directory)))
    }
}

pub(super) fn rfc3339(time: WallTime) -> String {
    let time = DateTime::from_timestamp_millis(time.as_millis().cast_signed());
    time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}

fn cannot_serve(error: io::Error) -> FaultError {
    FaultError::Observation("serve the bucket", error)
}

impl Archive {
    /// Serves an empty bucket on loopback.
    pub(super) fn start(runtime: &Handle) -> Result<Self, FaultError> {
        let start = || {
            let directory = TempDir::with_prefix("warren-drill-bucket-")?;
            // The nodes inherit the environment.
            let profile = std::env::var("AWS_PROFILE").ok().filter(|name| !name.is_empty());
            let profile = profile.as_deref().unwrap_or("default");
            let keys = format!("[{profile}]\naws_access_key_id = {}\naws_secret_access_key = unused\n", s3::ACCESS_KEY);
            std::fs::write(directory.path().join(CREDENTIALS), keys)?;
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            let mut archive = Self {
                listeners: JoinSet::new(),
                address: listener.local_addr()?,
                bucket: Arc::new(Mutex::new(Bucket::new(directory.path().join(s3::NAME)))),
                directory,
                healed_at: None,
                unambiguous_since: None,
                has_clock_jumped: false,
            };
            archive.serve(listener, runtime).map(|()| archive)
        };
        start().map_err(cannot_serve)
    }

    /// Serves the bucket in each network namespace too, so that it stays reachable for an isolated leader.
    pub(super) fn attach(&mut self, local: &Local, runtime: &Handle) -> Result<Victims, FaultError> {
        let listeners = local.listen_in_namespaces(self.address).map_err(cannot_serve)?;
        for listener in listeners {
            self.serve(listener, runtime).map_err(cannot_serve)?;
        }
        Ok(Victims(Some(Arc::clone(&self.bucket))))
    }

    fn serve(&mut self, listener: TcpListener, runtime: &Handle) -> io::Result<()> {
        let _context = runtime.enter();
        listener.set_nonblocking(true)?;
        self.listeners.spawn(s3::serve(listener.try_into()?, Arc::clone(&self.bucket)));
        Ok(())
    }

    /// The options of a node that uses the bucket. A schedule's settings override them.
    pub(super) fn settings(&self) -> [(String, String); 5] {
        [
            ("archive.url", format!("s3://{}", s3::NAME)),
            ("archive.endpoint", format!("http://{}", self.address)),
            ("archive.credentials-file", self.directory.path().join(CREDENTIALS).display().to_string()),
            ("archive.object-size", "64KiB".to_owned()),
            (INTERVAL.key, INTERVAL.value.to_owned()),
        ]
        .map(|(key, value)| (key.to_owned(), value))
    }

    /// Refuses uploads without a checksum from now on, as a bucket with Object Lock does.
    pub(super) fn require_checksums(&self) {
        self.bucket.lock().requires_checksums = true;
    }

    /// Copies all objects, and returns the URL of the copy.
    pub(super) fn copy(&self) -> Result<String, FaultError> {
        self.bucket.lock().copy_to(COPY).map_err(cannot_serve)?;
        Ok(format!("s3://{}/{COPY}", s3::NAME))
    }

    pub(super) fn remove_copy(&self) -> Result<(), FaultError> {
        let mut bucket = self.bucket.lock();
        let keys: Vec<String> = bucket.list(&format!("{COPY}/"), "").map(|(key, _)| key.to_owned()).collect();
        keys.iter().try_for_each(|key| bucket.delete(key)).map_err(cannot_serve)
    }

    /// Keeps the objects after a failed run.
    pub(super) fn keep(&mut self, say: fn(&str)) {
        self.directory.disable_cleanup(true);
        say(&format!("the bucket is kept in {}", self.directory.path().display()));
    }

    pub(super) fn heal(&mut self) {
        let mut bucket = self.bucket.lock();
        if bucket.heal() {
            self.healed_at = Some(bucket.uploads);
        }
    }

    /// Notes how an applied step limits the check of a restore.
    pub(super) fn note(&mut self, action: Action, topology: Topology) {
        self.has_clock_jumped |= action == Action::JumpClock;
        let switches_sites = action == Action::Switchover && topology == Topology::Standby;
        if action == Action::RestoreMajority || switches_sites {
            self.unambiguous_since = None;
        }
    }

    /// Removes the markers of a copy of the cluster that ran from this time on, as an operator must after stopping it.
    pub(super) fn remove_markers_since(&self, time: WallTime) -> Result<(), FaultError> {
        let mut bucket = self.bucket.lock();
        let markers =
            bucket.list("", "").filter(|(key, object)| key.contains("/markers/") && object.written_at >= time);
        let keys: Vec<String> = markers.map(|(key, _)| key.to_owned()).collect();
        keys.iter().try_for_each(|key| bucket.delete(key)).map_err(cannot_serve)
    }

    /// The time that reading all objects may take on a busy machine. It grows with the duration of the run.
    pub(super) fn reading_time(&self) -> Duration {
        const PER_OBJECT: Duration = Duration::from_millis(100);
        PER_OBJECT.saturating_mul(u32::try_from(self.bucket.lock().list("", "").count()).unwrap_or(u32::MAX))
    }

    pub(super) fn check(&self) -> Result<(), DrillError> {
        match &self.bucket.lock().overwritten {
            Some(key) => Err(DrillError::Violation(format!("{key} was written with two contents"))),
            None => Ok(()),
        }
    }
}

impl Site {
    /// Describes how much of a queue exists only in the bucket, unless that is nothing.
    pub(super) fn offloaded(&self, name: &str) -> Result<String, String> {
        let queue: Value = self.client(0).get(&format!("/api/queues/%2F/{name}"), &[]).map_err(|it| it.to_string())?;
        let bytes = queue["archive"]["offloaded_bytes"].as_u64().filter(|bytes| *bytes > 0);
        bytes.map(|bytes| format!("{bytes} bytes of {name}")).ok_or_else(|| format!("{name} has {}", queue["archive"]))
    }
}

impl Run<'_> {
    /// Waits until every flow that limits its local bytes has offloaded entries, and a node has read some back.
    pub(super) fn await_offloading(&mut self) -> Result<(), DrillError> {
        let Some(archive) = &self.archive else { return Ok(()) };
        let site = &mut self.sites[0];
        let mut offloaded = Vec::new();
        for running in &self.flows {
            let name = &running.flow.name;
            if name.ends_with(OFFLOADED) {
                offloaded.push(self.chaos.await_value("entries to be offloaded", || site.offloaded(name))?);
            }
        }
        let offloaded = offloaded.join(", ");
        let reads = self.chaos.await_value("offloaded entries to be read", || {
            let reads = archive.bucket.lock().reads;
            if reads > 0 { Ok(reads) } else { Err("none was requested".to_owned()) }
        })?;
        let observed = format!("only the bucket has {offloaded}; it has served {}", plural(reads, "read"));
        site.record(Evidence { fault: "offload".to_owned(), observed });
        Ok(())
    }

    /// Injects a fault that lasts until the next repair, and waits until it has affected a request.
    pub(super) fn fault_bucket(&mut self, step: &Step) -> Result<bool, DrillError> {
        let Some(bucket) = self.archive.as_ref().map(|archive| Arc::clone(&archive.bucket)) else { return Ok(false) };
        let chaos = self.chaos;
        let choice = step.choice as usize;
        let failure = [Failure::Error, Failure::Disconnect][choice % 2];
        let fault = match step.action {
            Action::BucketOutage => BucketFault::Outage(failure),
            Action::BucketDelay => BucketFault::Delay(DELAYS[choice % DELAYS.len()]),
            Action::AmbiguousWrite => BucketFault::AmbiguousWrite(failure),
            Action::LoseObject => BucketFault::Lose,
            Action::DamageObject => BucketFault::Damage(choice),
            _ => return Ok(false),
        };
        let inject = |timeout| {
            bucket.lock().inject(fault);
            Evidence::collect(&step.action, timeout, &chaos.interrupts, || Ok(bucket.lock().observe()))
        };
        let evidence = match inject(if self.schedule.disasters { chaos.timeout } else { REQUEST_WAIT }) {
            Err(FaultError::NoEffect { .. }) => {
                self.settle()?;
                inject(chaos.timeout)?
            }
            evidence => evidence?,
        };
        self.sites[0].record(evidence);
        Ok(true)
    }

    /// Waits until a healthy cluster uses a repaired bucket again.
    pub(super) fn settle_archive(&mut self) -> Result<(), DrillError> {
        let Some(archive) = &mut self.archive else { return Ok(()) };
        archive.unambiguous_since.get_or_insert_with(now);
        let Some(before) = archive.healed_at.take() else { return Ok(()) };
        let observed = self.chaos.await_value("uploads to resume", || {
            let uploads = archive.bucket.lock().uploads - before;
            let state = format!("it has received {} since", plural(uploads, "upload"));
            if uploads > 0 { Ok(state) } else { Err(state) }
        })?;
        self.sites[0].record(Evidence { fault: "heal the bucket".to_owned(), observed });
        Ok(())
    }
}
