//! Elects the relay of an outbox. Two relays at a time only cause duplicates: nothing is lost or reordered.
//!
//! The lease is a value in the outbox's database, which its holder changes every second. Another process takes it over
//! when it has seen the same value for some time, so the clocks need not agree.
//!
//! The lease follows progress: every step of sending has a deadline, and a relay whose step fails releases the lease.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{DatabaseError, Shared, Store, in_time};
use crate::Lease;
use crate::stop::{Stopped, pause, until_stopped};

/// The interval at which the lease is renewed or examined.
const TICK: Duration = Duration::from_secs(1);
/// A lease that has not changed for this long has expired.
const EXPIRY: Duration = Duration::from_secs(4);
/// The value of a lease that was released.
const FREE: &str = "";

/// Keeps [`Shared::is_relay`] up to date until `stopped`.
pub(super) async fn run<S: Store>(shared: &Shared<S>, mut stopped: Stopped) {
    if !shared.has_groups() {
        let is_upgraded = tokio::select! {
            () = hold_broker_lease(shared) => false,
            () = until_upgraded(shared) => true,
            () = until_stopped(&mut stopped) => false,
        };
        shared.is_relay.store(false, Relaxed);
        if !is_upgraded {
            return;
        }
        shared.has_groups.store(true, Relaxed);
    }
    let mut candidate = Candidate::new(shared);
    loop {
        // Another process may be able to reach the broker and the database.
        let yields = shared.is_cut_off.swap(false, Relaxed) && shared.is_relay.load(Relaxed);
        let claimed = if yields {
            shared.is_relay.store(false, Relaxed);
            in_time(candidate.release()).await.map(|()| false)
        } else {
            in_time(candidate.claim()).await
        };
        shared.observations.lock().note_election(claimed.as_ref().err());
        let is_relay = shared.note("cannot elect a relay", claimed) == Some(true);
        shared.is_relay.store(is_relay, Relaxed);
        if !pause(if yields { 2 * TICK } else { TICK }, &mut stopped).await {
            break;
        }
    }
    shared.is_relay.store(false, Relaxed);
    // If this fails, the lease expires.
    let _ = timeout(EXPIRY, candidate.release()).await;
}

struct Candidate<'a, S> {
    store: &'a S,
    name: String,
    /// The start of all values that this process writes, and their number.
    id: String,
    renewals: u64,
    /// The last value that was read.
    seen: Option<String>,
    /// When that value was first read.
    seen_since: Instant,
}

impl<'a, S: Store> Candidate<'a, S> {
    fn new(shared: &'a Shared<S>) -> Self {
        let name = format!("relay:{}", shared.name);
        let id = uuid::Uuid::now_v7().to_string();
        Self { store: &shared.store, name, id, renewals: 0, seen: None, seen_since: Instant::now() }
    }

    /// Takes or renews the lease if that is allowed, and returns whether this process holds it.
    async fn claim(&mut self) -> Result<bool, DatabaseError> {
        let lease = self.store.state(&self.name).await?;
        if lease != self.seen {
            self.seen.clone_from(&lease);
            self.seen_since = Instant::now();
        }
        let is_foreign = lease.as_ref().is_some_and(|lease| lease != FREE && !lease.starts_with(&self.id));
        if is_foreign && self.seen_since.elapsed() < EXPIRY {
            return Ok(false);
        }
        self.renewals += 1;
        self.store.replace_state(&self.name, lease.as_deref(), &self.value()).await
    }

    async fn release(&self) -> Result<(), DatabaseError> {
        self.store.replace_state(&self.name, Some(&self.value()), FREE).await.map(drop)
    }

    fn value(&self) -> String {
        format!("{} {}", self.id, self.renewals)
    }
}

/// The election for a store that cannot keep a lease. Never returns.
async fn hold_broker_lease<S: Store>(shared: &Shared<S>) {
    loop {
        let lease = Lease::acquire(&shared.broker, &format!("outbox.{}", shared.name)).await;
        if let Some(mut lease) = shared.note("cannot elect a relay", lease.map_err(Into::into)) {
            shared.is_relay.store(true, Relaxed);
            lease.lost().await;
            shared.is_relay.store(false, Relaxed);
        }
        tokio::time::sleep(TICK).await;
    }
}

/// Completes when the tables support groups. A relay that ignored them would reorder the groups of other processes.
async fn until_upgraded<S: Store>(shared: &Shared<S>) {
    while shared.note("cannot examine the tables", in_time(shared.store.has_groups()).await) != Some(true) {
        tokio::time::sleep(TICK).await;
    }
}
