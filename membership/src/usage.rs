//! How much of their limits the clients of a node use, as gossiped to the other nodes.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use rustc_hash::FxHasher;
use serde::{Deserialize, Serialize};
use warren_catalog::{Quota, Tenant};

/// The target size of one part in bytes, because gossip can only send small values.
const PART_BYTES: usize = 8 << 10;
/// The approximate encoded size of an entry without its name, in bytes.
const ENTRY_OVERHEAD: usize = 16;
/// The approximate encoded size of a quota entry without its name, in bytes.
const QUOTA_OVERHEAD: usize = 80;

/// How much of their limits the clients of a node use. Lists only vhosts and users that have a
/// limit, so that it stays small.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Client connections by vhost.
    pub vhosts: BTreeMap<String, u64>,
    /// Client connections and channels by user.
    pub users: BTreeMap<String, (u64, u64)>,
    /// The use of quotas. An idle tenant without messages on the node has no entry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", with = "pairs")]
    pub quotas: BTreeMap<Tenant, QuotaUse>,
}

/// A tenant's use of its quota on one node, or on several together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaUse {
    /// The recent averages of published messages and of published bytes, in thousandths per second.
    pub rates: [u64; 2],
    /// The number of nodes on which the tenant publishes.
    pub nodes: u64,
    /// The bytes in the queues that these nodes lead.
    pub stored: u64,
}

impl std::ops::AddAssign for QuotaUse {
    fn add_assign(&mut self, other: Self) {
        self.rates = [0, 1].map(|nth| self.rates[nth].saturating_add(other.rates[nth]));
        self.nodes += other.nodes;
        self.stored += other.stored;
    }
}

/// A tenant's quota and its use in the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaReport {
    /// The limits.
    pub quota: Quota,
    /// The sum over all nodes.
    pub used: QuotaUse,
}

impl QuotaReport {
    /// The name, the value and the use of each limit that is set.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, u64, u64)> + use<> {
        let [messages, bytes] = self.used.rates.map(|rate| rate.saturating_add(500) / 1000);
        let limits = self.quota.for_publishers().into_iter().zip([messages, bytes, self.used.stored]);
        limits.filter_map(|((name, limit), used)| Some((name, limit?, used)))
    }
}

/// Encodes a map as a list of pairs, because the keys of a JSON object must be strings.
mod pairs {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{BTreeMap, QuotaUse, Tenant};

    pub(super) fn serialize<S: Serializer>(map: &BTreeMap<Tenant, QuotaUse>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(map)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<Tenant, QuotaUse>, D::Error> {
        Vec::deserialize(from).map(BTreeMap::from_iter)
    }
}

impl Usage {
    /// Adds the usage of another node's clients.
    pub fn add(&mut self, other: &Self) {
        for (vhost, connections) in &other.vhosts {
            *self.vhosts.entry(vhost.clone()).or_default() += connections;
        }
        for (user, (connections, channels)) in &other.users {
            let sum = self.users.entry(user.clone()).or_default();
            *sum = (sum.0 + connections, sum.1 + channels);
        }
        for (tenant, used) in &other.quotas {
            *self.quotas.entry(tenant.clone()).or_default() += *used;
        }
    }

    /// Splits the usage into parts for gossip. A name moves to another part only when the number of parts changes, so a
    /// small change causes little traffic.
    pub(crate) fn parts(&self) -> Vec<Self> {
        let names = self.vhosts.keys().chain(self.users.keys());
        let quotas = self.quotas.keys().map(|tenant| tenant.name().len() + QUOTA_OVERHEAD);
        let size: usize = names.map(|name| name.len() + ENTRY_OVERHEAD).chain(quotas).sum();
        // Twice as many as seem necessary, since hashing does not fill them evenly.
        let mut parts = vec![Self::default(); size * 2 / PART_BYTES + 1];
        let part = |name: &str, count: usize| {
            let mut hasher = FxHasher::default();
            name.hash(&mut hasher);
            usize::try_from(hasher.finish() >> 32).unwrap_or(0) % count
        };
        let count = parts.len();
        for (vhost, used) in &self.vhosts {
            parts[part(vhost, count)].vhosts.insert(vhost.clone(), *used);
        }
        for (user, used) in &self.users {
            parts[part(user, count)].users.insert(user.clone(), *used);
        }
        for (tenant, used) in &self.quotas {
            parts[part(tenant.name(), count)].quotas.insert(tenant.clone(), *used);
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_usage_is_split_into_small_parts() {
        let users = (0..20_000).map(|number| (format!("a-user-of-many-{number}"), (1, 2))).collect();
        let used = QuotaUse { rates: [5_000_000, 5_000_000_000], nodes: 1, stored: 1 << 40 };
        let quotas = (0..2_000).map(|number| (Tenant::Vhost(format!("vhost-{number}")), used)).collect();
        let usage = Usage { vhosts: [("/".to_owned(), 5)].into(), users, quotas };
        let parts = usage.parts();
        let longest = parts.iter().filter_map(|part| serde_json::to_string(part).ok()).map(|text| text.len()).max();
        assert!(longest.is_some_and(|longest| longest < 2 * PART_BYTES), "{longest:?}");
        let mut sum = Usage::default();
        parts.iter().for_each(|part| sum.add(&serde_json::from_value(serde_json::json!(part)).unwrap_or_default()));
        assert_eq!(sum, usage);
        assert_eq!(Usage::default().parts().len(), 1);
    }
}
