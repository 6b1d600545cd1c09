//! Sets the pace of gossip. Chitchat itself starts a round only every [`QUIET_INTERVAL`], and this task starts the others.
//!
//! Gossip is *quiet* while all live processes announce that they are [steady](crate::heartbeats). Heartbeats then show that
//! they are alive, and a process starts a round only when it has news. Otherwise every process starts one per
//! [`Timing::gossip`](crate::config::Timing::gossip), so that any node can relay the heartbeat counter of any other.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chitchat::{Chitchat, ChitchatId, NodeState, Version};
use rand::Rng;
use rand::seq::IteratorRandom;
use tokio::sync::Notify;
use tokio::time::sleep;
use warren_store::node_id;

use super::roster::RosterKeeper;
use super::{STEADY, Shared, from_json};
use crate::clock;
use crate::config::TICK;
use crate::heartbeats::Heartbeats;

/// The interval of chitchat's own rounds. They repair lost news, and show whether datagrams still arrive.
pub(super) const QUIET_INTERVAL: Duration = Duration::from_secs(2);
/// The number of live processes that one round at the full rate contacts.
const FAN_OUT: usize = 3;

/// The state of the task.
pub(super) struct Rounds {
    pub(super) shared: Arc<Shared>,
    pub(super) heartbeats: Arc<Heartbeats>,
    pub(super) roster: RosterKeeper,
    /// The version of this process's keys when it last started a round.
    pub(super) announced: Version,
}

impl Rounds {
    /// Runs until it is aborted.
    pub(super) async fn run(mut self) {
        let news = Arc::new(Notify::new());
        let subscribe = |chitchat: &mut Chitchat| {
            let news = Arc::clone(&news);
            chitchat.subscribe_event("", move |_| news.notify_one())
        };
        let _subscription = self.shared.handle.with_chitchat(subscribe).await;
        let shared = Arc::clone(&self.shared);
        loop {
            for address in shared.handle.with_chitchat(|chitchat| self.step(chitchat)).await {
                shared.contact(address);
            }
            if shared.is_quiet.load(Relaxed) {
                tokio::select! {
                    () = clock::tick(TICK) => {}
                    () = news.notified() => {}
                }
            } else {
                sleep(shared.interval).await;
            }
        }
    }

    /// Judges the processes, updates the roster, and returns the addresses to gossip with.
    fn step(&mut self, chitchat: &mut Chitchat) -> Vec<SocketAddr> {
        let own = chitchat.self_chitchat_id().clone();
        let others = || chitchat.node_states().iter().filter(|(id, _)| **id != own);
        let mut detector = self.shared.detector.lock();
        let was_quiet = self.shared.is_quiet.load(Relaxed);
        if was_quiet {
            let live: Vec<&ChitchatId> = others().map(|(id, _)| id).filter(|id| detector.is_alive(id)).collect();
            live.into_iter().for_each(|id| detector.vouch_for(id));
        }
        detector.observe(others().map(|(id, state)| (id, u64::from(state.heartbeat()))));

        let is_live = |state: &&NodeState| *state.chitchat_id() == own || detector.is_alive(state.chitchat_id());
        let live: Vec<&NodeState> = chitchat.node_states().values().filter(is_live).collect();
        self.roster.update(live.iter().copied());
        let peers: Vec<&ChitchatId> = live.iter().map(|state| state.chitchat_id()).filter(|id| **id != own).collect();
        let is_quiet = live.iter().all(|state| state.get(STEADY).and_then(from_json) == Some(true))
            && !peers.iter().any(|id| self.heartbeats.is_late(node_id(&id.node_id)))
            && !detector.expects_arrival()
            && !self.roster.tolerates_a_silence();
        self.shared.is_quiet.store(is_quiet, Relaxed);
        if was_quiet && !is_quiet {
            for id in &peers {
                let silence = self.heartbeats.silence(node_id(&id.node_id));
                detector.resume(id, silence.div_duration_f64(self.shared.interval) as u32);
            }
        }
        let addresses: BTreeSet<SocketAddr> = peers.iter().map(|id| id.gossip_advertise_addr).collect();

        let version = chitchat.self_node_state().max_version();
        let has_news = std::mem::replace(&mut self.announced, version) != version;
        if is_quiet {
            return if has_news { addresses.into_iter().collect() } else { Vec::new() };
        }
        advance_heartbeat(chitchat.self_node_state());
        let mut absent: BTreeSet<SocketAddr> = chitchat.seed_nodes().into_iter().collect();
        absent.extend(chitchat.node_states().keys().map(|id| id.gossip_advertise_addr));
        absent.retain(|address| *address != own.gossip_advertise_addr && !addresses.contains(address));
        choose(&addresses, &absent, &mut rand::rng())
    }
}

/// Chitchat advances the counter in its own rounds and for each message that it receives. That is not enough for a process
/// that can send but not receive.
fn advance_heartbeat(own: &mut NodeState) {
    // Deserialization is the only public constructor of a heartbeat.
    if let Ok(next) = serde_json::from_value((u64::from(own.heartbeat()) + 1).into()) {
        own.try_set_heartbeat(next);
    }
}

/// The partners of a round at the full rate. `absent` has the addresses of the seeds and former processes that are not live.
fn choose(live: &BTreeSet<SocketAddr>, absent: &BTreeSet<SocketAddr>, random: &mut impl Rng) -> Vec<SocketAddr> {
    if live.is_empty() {
        return absent.iter().copied().choose_multiple(random, FAN_OUT);
    }
    let mut partners = live.iter().copied().choose_multiple(random, FAN_OUT);
    // Together, the live processes contact each absent address about twice per round, however many they are.
    if random.random_range(0..=live.len()) < 2 * absent.len() {
        partners.extend(absent.iter().choose(random));
    }
    partners
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn addresses(ports: std::ops::Range<u16>) -> BTreeSet<SocketAddr> {
        ports.map(|port| ([127, 0, 0, 1], port).into()).collect()
    }

    /// How many of 1,000 rounds contact the only absent address.
    fn contacts_of_absent(live: u16) -> usize {
        let live = addresses(1..1 + live);
        let absent = addresses(0..1);
        let mut random = StdRng::seed_from_u64(1);
        let rounds = std::iter::repeat_with(|| choose(&live, &absent, &mut random)).take(1_000);
        rounds.filter(|partners| partners.iter().any(|partner| absent.contains(partner))).count()
    }

    #[test]
    fn a_small_cluster_seeks_an_absent_node_in_every_round_and_a_large_one_does_not_flood_it() {
        assert_eq!(contacts_of_absent(0), 1_000);
        assert_eq!(contacts_of_absent(1), 1_000);
        assert!((5..40).contains(&contacts_of_absent(99)));
    }
}
