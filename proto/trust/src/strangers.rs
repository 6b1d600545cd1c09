//! Tells operators who was kept out of the cluster, and by whom this node is.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long the same is not told again.
const PAUSE: Duration = Duration::from_secs(60);
/// How many are remembered. More than these at a time are an attack, which needs no log of each.
const MOST: usize = 256;

/// Why two nodes do not take part in one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Stranger {
    /// It knows no secret, and this node does.
    #[error("the peer has no cluster secret (cluster.secret-file)")]
    HasNone,
    /// It knows another secret than this node.
    #[error("the peer has a different cluster secret (cluster.secret-file)")]
    HasAnother,
    /// It knows a secret, and this node has none.
    #[error("the peer requires a cluster secret, and this node has none: set cluster.secret-file")]
    WantsOne,
    /// It does not accept this node's secret.
    #[error("the peer rejects this node's secret (cluster.secret-file)")]
    RefusesOurs,
}

/// Those who were told lately.
#[derive(Debug, Default)]
pub struct Strangers {
    told: Mutex<HashMap<(IpAddr, Stranger), Instant>>,
}

impl Strangers {
    /// Logs a stranger, unless that was done a moment ago.
    pub fn tell(&self, from: SocketAddr, why: Stranger) {
        if self.is_new(from.ip(), why) {
            tracing::warn!(address = %from, reason = %why, "peer authentication failed");
        }
    }

    #[cfg(test)]
    pub(crate) fn knows(&self, from: IpAddr, why: Stranger) -> bool {
        self.told.lock().contains_key(&(from, why))
    }

    fn is_new(&self, from: IpAddr, why: Stranger) -> bool {
        let mut told = self.told.lock();
        told.retain(|_, at| at.elapsed() < PAUSE);
        told.len() < MOST && told.insert((from, why), Instant::now()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_is_told_once() {
        let strangers = Strangers::default();
        let at = |last| IpAddr::from([10, 0, 0, last]);
        assert!(strangers.is_new(at(1), Stranger::HasNone));
        assert!(!strangers.is_new(at(1), Stranger::HasNone));
        assert!(strangers.is_new(at(1), Stranger::HasAnother) && strangers.is_new(at(2), Stranger::HasNone));
    }
}
