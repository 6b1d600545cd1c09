//! Measures the loss of packets by counting gossip's requests and responses. TCP hides loss as occasional delays, which a
//! busy machine has too. A late response, in contrast, still counts. If a node reads too slowly, its own socket drops
//! datagrams. It then reports a backlog, so that the loss is not attributed to the network.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_catalog::health::Monitor;
use warren_types::NodeId;

const SAMPLES_PER_SECOND: usize = (Duration::from_secs(1).as_micros() / Monitor::PERIOD.as_micros()) as usize;
/// A path is lossy if, within this many seconds, [`LOSSY_SECONDS`] had a loss and [`LOST`] responses are missing.
const SECONDS: usize = 4;
const LOSSY_SECONDS: usize = 3;
const LOST: u64 = 5;
/// A backlog is reported until its losses have left the samples of the other nodes.
const BACKLOG_REPORTED_FOR: Duration = Duration::from_secs(SECONDS as u64 + 1);

/// The exchanges with the live nodes.
#[derive(Debug, Default)]
pub(crate) struct Exchanges {
    peers: Mutex<BTreeMap<SocketAddr, Peer>>,
    last_backlog: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct Peer {
    counts: Counts,
    samples: VecDeque<Counts>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    requests: u64,
    responses: u64,
}

impl Counts {
    const fn lost_since(self, earlier: Self) -> u64 {
        (self.requests - earlier.requests).saturating_sub(self.responses - earlier.responses)
    }
}

impl Exchanges {
    pub(crate) fn requested(&self, to: SocketAddr) {
        // A node with several addresses may never respond from this one.
        if let Some(peer) = self.peers.lock().get_mut(&to).filter(|peer| peer.counts.responses > 0) {
            peer.counts.requests += 1;
        }
    }

    pub(crate) fn responded(&self, from: SocketAddr) {
        if let Some(peer) = self.peers.lock().get_mut(&from) {
            peer.counts.responses += 1;
        }
    }

    /// Notes that many datagrams have been waiting in this node's socket.
    pub(crate) fn note_backlog(&self) {
        *self.last_backlog.lock() = Some(Instant::now());
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.last_backlog.lock().is_some_and(|at| at.elapsed() < BACKLOG_REPORTED_FOR)
    }

    /// Whether each live node has responded before, and to all requests that preceded the last sample but one.
    pub(super) fn are_all_answered(&self) -> bool {
        self.peers.lock().values().all(Peer::has_answered_all)
    }

    /// Takes a sample for these nodes, and forgets all others. Returns the lossy ones with their loss in percent.
    pub(super) fn sample(&self, live: impl Iterator<Item = (NodeId, SocketAddr)>) -> Vec<(NodeId, u8)> {
        let mut peers = self.peers.lock();
        let mut before = std::mem::take(&mut *peers);
        let mut lossy = Vec::new();
        for (node, address) in live {
            let peer = peers.entry(address).or_insert_with(|| before.remove(&address).unwrap_or_default());
            if let Some(percent) = peer.sample() {
                lossy.push((node, percent));
            }
        }
        lossy
    }
}

impl Peer {
    fn has_answered_all(&self) -> bool {
        let (Some(previous), Some(first)) = (self.samples.get(1), self.samples.back()) else { return false };
        let due = Counts { requests: previous.requests, responses: self.counts.responses };
        self.counts.responses > 0 && due.lost_since(*first) == 0
    }

    fn sample(&mut self) -> Option<u8> {
        self.samples.push_front(self.counts);
        self.samples.truncate(SECONDS * SAMPLES_PER_SECOND + 1);
        let now = self.counts;
        let first = *self.samples.back()?;
        let seconds = || self.samples.iter().step_by(SAMPLES_PER_SECOND);
        let lossy_seconds = seconds().zip(seconds().skip(1)).filter(|(end, start)| end.lost_since(**start) > 0).count();
        let lost = now.lost_since(first);
        if lossy_seconds < LOSSY_SECONDS || lost < LOST {
            return None;
        }
        let requests = now.requests - first.requests;
        Some(u8::try_from(lost * 100 / requests).unwrap_or(100))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The highest loss that is reported in ten seconds with two exchanges per sample.
    fn reported(is_answered: impl Fn(u64) -> bool) -> Option<u8> {
        let exchanges = Exchanges::default();
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let mut highest = None;
        for number in 0..100 {
            if number % 2 == 0 {
                let lossy = exchanges.sample([(NodeId(1), address)].into_iter());
                highest = highest.max(lossy.first().map(|(_, percent)| *percent));
            }
            exchanges.requested(address);
            if is_answered(number) {
                exchanges.responded(address);
            }
        }
        highest
    }

    #[test]
    fn a_request_is_unanswered_from_the_second_sample_after_it() {
        let exchanges = Exchanges::default();
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let is_answered_after_sample = || {
            exchanges.sample([(NodeId(1), address)].into_iter());
            exchanges.are_all_answered()
        };
        assert_eq!([(); 2].map(|()| is_answered_after_sample()), [false; 2], "it has never responded");
        exchanges.responded(address);
        assert!([(); 30].map(|()| is_answered_after_sample())[29]);
        exchanges.requested(address);
        assert_eq!([(); 2].map(|()| is_answered_after_sample()), [true, false]);
        exchanges.responded(address);
        assert!(is_answered_after_sample());
    }

    #[test]
    fn only_a_lasting_loss_is_reported() {
        assert_eq!(reported(|number| number % 4 != 3), Some(25));
        assert_eq!(reported(|number| number % 50 != 7), None, "rare");
        assert_eq!(reported(|number| !(40..48).contains(&number)), None, "brief");
        assert_eq!(reported(|_| false), None, "the responses come from another address");
    }
}
