//! One tenant's quota on one node.
//!
//! A node may use the part of a rate that the other nodes leave, and at least an equal share among the nodes on which
//! the tenant publishes. If any node exceeds its equal share, the sum is therefore the limit, and otherwise it is less.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use warren_catalog::{Quota, Tenant};
use warren_membership::{QuotaReport, QuotaUse};

use super::{Allowance, Exceeded, UPDATE_INTERVAL};

/// After a pause, the publishes of this much time pass without a wait.
const BURST: Duration = Duration::from_millis(500);
/// The shortest wait. It keeps publishes in batches.
const MIN_WAIT: Duration = Duration::from_millis(10);
/// The longest wait, in seconds. It prevents an overflow.
const MAX_WAIT: f64 = 86_400.0;
/// The time constant of the gossiped averages, in seconds. A shorter one would make the shares oscillate.
const SMOOTHING: f64 = 2.0;
/// A node that uses less than this part of a rate claims no share of it.
const NEGLIGIBLE: f64 = 0.01;
/// The number of updates until a publish is included in the stored bytes that gossip reports.
const UNMEASURED: usize = 4;

/// A limit on messages or bytes per second.
#[derive(Clone, Copy, Debug)]
struct Rate {
    /// This node's share per second; infinite without a limit.
    share: f64,
    /// The amount that is published, but that the share has not covered yet.
    debt: f64,
    /// The amount that the share has covered since the last update.
    paid: f64,
    /// When these two were computed.
    at: Instant,
    /// The moving average of the payments per second. So a node that pays for a large batch claims its share until it is done.
    average: f64,
}

impl Rate {
    fn debt_at(&self, now: Instant) -> f64 {
        if self.share.is_finite() { (self.debt - self.share * (now - self.at).as_secs_f64()).max(0.0) } else { 0.0 }
    }

    fn pay_until(&mut self, now: Instant) {
        let left = self.debt_at(now);
        self.paid = self.paid + self.debt - left;
        self.debt = left;
        self.at = self.at.max(now);
    }
}

#[derive(Debug)]
pub(super) struct Meter {
    tenant: Arc<Tenant>,
    report: QuotaReport,
    /// For messages and for bytes.
    rates: [Rate; 2],
    /// The bytes that were published since the last update, and before each of the last updates.
    recent: [u64; 1 + UNMEASURED],
    updated_at: Instant,
}

impl Meter {
    pub(super) fn new(tenant: Tenant, now: Instant) -> Self {
        let rate = Rate { share: f64::INFINITY, debt: 0.0, paid: 0.0, at: now, average: 0.0 };
        Self {
            tenant: Arc::new(tenant),
            report: QuotaReport::default(),
            rates: [rate; 2],
            recent: [0; 1 + UNMEASURED],
            updated_at: now,
        }
    }

    pub(super) fn report(&self) -> QuotaReport {
        self.report
    }

    /// Computes this node's shares, and returns its use.
    pub(super) fn update(&mut self, now: Instant, quota: Quota, stored: u64, elsewhere: QuotaUse) -> QuotaUse {
        let elapsed = (now - std::mem::replace(&mut self.updated_at, now)).as_secs_f64();
        self.recent.rotate_right(1);
        self.recent[0] = 0;
        let before = limits(self.report.quota);
        let limits = limits(quota);
        let mut here = QuotaUse { stored, ..QuotaUse::default() };
        for (nth, rate) in self.rates.iter_mut().enumerate() {
            rate.pay_until(now);
            rate.average = (rate.average * SMOOTHING + std::mem::take(&mut rate.paid)) / (SMOOTHING + elapsed);
            if limits[nth] != before[nth] {
                rate.debt = 0.0;
            }
            let Some(limit) = limits[nth].map(|limit| limit as f64) else {
                rate.share = f64::INFINITY;
                continue;
            };
            rate.share = (limit - elsewhere.rates[nth] as f64 / 1000.0).max(limit / (elsewhere.nodes + 1) as f64);
            here.rates[nth] = (rate.average * 1000.0) as u64;
            here.nodes |= u64::from(rate.average > limit * NEGLIGIBLE);
        }
        self.report = QuotaReport { quota, used: elsewhere };
        self.report.used += here;
        here
    }

    pub(super) fn charge(&mut self, now: Instant, amounts: [u64; 2]) {
        for (rate, amount) in self.rates.iter_mut().zip(amounts) {
            rate.pay_until(now);
            rate.debt += amount as f64;
        }
        self.recent[0] += amounts[1];
    }

    /// The bytes that may still be stored, if all recent publishes on this node have stayed in their queues.
    fn room(&self) -> Option<u64> {
        let unmeasured = self.recent.iter().sum::<u64>();
        Some(self.report.quota.max_stored_bytes?.saturating_sub(self.report.used.stored + unmeasured))
    }

    pub(super) fn exceeded(&self, now: Instant, adds_data: bool) -> Option<Exceeded> {
        let QuotaReport { quota, used } = self.report;
        let exceeded = |limit, until| Some(Exceeded { tenant: Arc::clone(&self.tenant), limit, until });
        if adds_data && quota.max_stored_bytes.is_some_and(|limit| used.stored >= limit) {
            return exceeded(Quota::STORED_BYTES, None);
        }
        let mut longest =
            (Quota::STORED_BYTES, if adds_data && self.room() == Some(0) { UPDATE_INTERVAL } else { Duration::ZERO });
        for (rate, (name, limit)) in self.rates.iter().zip(quota.for_publishers()) {
            if limit == Some(0) {
                return exceeded(name, None);
            }
            let wait = Duration::from_secs_f64((rate.debt_at(now) / rate.share).min(MAX_WAIT)).saturating_sub(BURST);
            if wait > longest.1 {
                longest = (name, wait);
            }
        }
        let (name, wait) = longest;
        if wait.is_zero() { None } else { exceeded(name, Some(now + wait.max(MIN_WAIT))) }
    }

    pub(super) fn allowance(&self) -> Allowance {
        let [messages, bytes] = self.rates.map(|rate| (rate.share * UPDATE_INTERVAL.as_secs_f64()) as u64);
        let bytes = bytes.min(self.room().unwrap_or(u64::MAX));
        let [messages, bytes] = [messages, bytes].map(|amount| amount.clamp(1, u32::MAX.into()) as usize);
        Allowance { messages, bytes }
    }
}

const fn limits(quota: Quota) -> [Option<u64>; 2] {
    [quota.max_publish_rate, quota.max_publish_byte_rate]
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 100;

    /// Simulates nodes whose clients want to publish this many batches per second, and that store them all. Gossip takes
    /// two updates. Returns the messages of each node in each second.
    fn simulate(quota: Quota, demands: &[u64], batch: u64, seconds: u64) -> Vec<Vec<u64>> {
        let start = Instant::now();
        let mut meters: Vec<_> = demands.iter().map(|_| Meter::new(Tenant::Vhost("v".into()), start)).collect();
        let mut gossip = vec![vec![QuotaUse::default(); demands.len()]; 2];
        let mut published = vec![vec![0; seconds as usize]; demands.len()];
        for millis in 0..seconds * 1000 {
            let now = start + Duration::from_millis(millis);
            if millis % 250 == 0 {
                let known = gossip.remove(0);
                let update = |(node, meter): (usize, &mut Meter)| {
                    let mut elsewhere = QuotaUse::default();
                    known.iter().enumerate().filter(|(other, _)| *other != node).for_each(|(_, it)| elsewhere += *it);
                    meter.update(now, quota, published[node].iter().sum::<u64>() * SIZE, elsewhere)
                };
                gossip.push(meters.iter_mut().enumerate().map(update).collect());
            }
            for ((meter, demand), published) in meters.iter_mut().zip(demands).zip(&mut published) {
                for _ in demand * millis / 1000..demand * (millis + 1) / 1000 {
                    if meter.exceeded(now, true).is_none() {
                        meter.charge(now, [batch, batch * SIZE]);
                        published[millis as usize / 1000] += batch;
                    }
                }
            }
        }
        published
    }

    #[test]
    fn nodes_share_a_rate_and_slow_publishers_keep_theirs() {
        let by_messages = Quota { max_publish_rate: Some(1000), ..Quota::default() };
        let by_bytes = Quota { max_publish_byte_rate: Some(1000 * SIZE), ..Quota::default() };
        let cases: [&[u64]; 6] = [&[9000], &[9000, 0, 0], &[9000, 100, 5], &[9000; 3], &[9000, 9000, 50], &[3000; 9]];
        for (quota, demands) in cases.into_iter().flat_map(|it| [(by_messages, it), (by_bytes, it)]) {
            let published = simulate(quota, demands, 1, 30);
            let sum =
                |seconds: std::ops::Range<usize>| published.iter().flat_map(|it| &it[seconds.clone()]).sum::<u64>();
            assert!((18_000..=22_000).contains(&sum(10..30)), "{demands:?}: {published:?}");
            assert!(sum(0..10) <= 10_000 + 1500 * demands.len() as u64, "{demands:?}: {published:?}");
            for (published, demand) in published.iter().zip(demands) {
                let fair = (*demand).min(1000 / demands.len() as u64);
                assert!(published[6..].iter().all(|it| *it + 1 >= fair), "{demands:?}: {published:?}");
            }
        }
    }

    #[test]
    fn batches_of_many_seconds_keep_the_rate() {
        let quota = Quota { max_publish_rate: Some(1000), ..Quota::default() };
        let published: u64 = simulate(quota, &[100; 3], 8_000, 300).iter().flatten().sum();
        assert!((300_000..=330_000).contains(&published), "{published}");
    }

    #[test]
    fn each_node_fills_the_remaining_space_at_most_once() {
        let quota = Quota { max_stored_bytes: Some(1000 * SIZE), ..Quota::default() };
        for (demands, expected) in
            [(&[90_000, 0, 0][..], 1000..=1000), (&[90_000; 3], 1000..=3000), (&[100; 3], 1000..=1200)]
        {
            let stored: u64 = simulate(quota, demands, 1, 20).iter().flatten().sum();
            assert!(expected.contains(&stored), "{demands:?}: {stored}");
        }
    }

    #[test]
    fn a_changed_limit_forgives_the_debt_and_zero_blocks() {
        let now = Instant::now();
        let mut meter = Meter::new(Tenant::User("u".into()), now);
        let mut limit = |bytes, charged| {
            meter.update(now, Quota { max_publish_byte_rate: Some(bytes), ..Quota::default() }, 0, QuotaUse::default());
            meter.charge(now, [1, charged]);
            meter.exceeded(now, true).map(|exceeded| exceeded.until)
        };
        assert_eq!(limit(10, 1000), Some(Some(now + Duration::from_secs(100) - BURST)));
        assert_eq!(limit(1000, 0), None);
        assert_eq!(limit(0, 0), Some(None));
    }
}
