//! The quotas of virtual hosts and users, which hold back one tenant's publishers instead of all.
//!
//! A publish is charged after it is accepted, and the next one waits until the debt is paid. No message is refused or
//! dropped, however large it is. The node regularly calls [`Quotas::update`], and gossips the result to the other nodes.

mod meter;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_broker::operations::Access;
use warren_catalog::{Quota, Tenant};
use warren_membership::{QuotaReport, QuotaUse};

use meter::Meter;

/// How often [`Quotas::update`] is to be called. Waiting publishers look for changes equally often.
pub const UPDATE_INTERVAL: Duration = Duration::from_millis(250);

/// A quota that holds a publish back.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{tenant} has reached its quota {limit}")]
pub struct Exceeded {
    tenant: Arc<Tenant>,
    limit: &'static str,
    /// When one more publish may pass. `None` if that depends on consumers or an operator.
    pub(crate) until: Option<Instant>,
}

impl Exceeded {
    /// The time after which a retry may succeed.
    #[must_use]
    pub fn retry_after(&self) -> Duration {
        self.until.map_or(Duration::from_secs(1), |until| until - Instant::now())
    }
}

/// The most that a publisher with a quota should be allowed to have under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// At least 1.
    pub messages: usize,
    /// At least 1.
    pub bytes: usize,
}

/// The meters of all tenants that have a quota.
#[derive(Debug, Default)]
pub struct Quotas {
    meters: Mutex<BTreeMap<Tenant, Arc<Mutex<Meter>>>>,
    /// Changes when a meter is added or removed.
    generation: AtomicU64,
}

impl Quotas {
    /// Applies the current quotas, the bytes that this node's leaders store by virtual host, and the use on the other
    /// nodes. Returns the use on this node.
    pub fn update(
        &self,
        quotas: &BTreeMap<Tenant, Quota>,
        stored: &BTreeMap<Tenant, u64>,
        elsewhere: &BTreeMap<Tenant, QuotaUse>,
    ) -> BTreeMap<Tenant, QuotaUse> {
        let now = Instant::now();
        let mut meters = self.meters.lock();
        if !meters.keys().eq(quotas.keys()) {
            let meter = |tenant: &Tenant| Arc::new(Mutex::new(Meter::new(tenant.clone(), now)));
            let entry = |tenant: &Tenant| (tenant.clone(), meters.remove(tenant).unwrap_or_else(|| meter(tenant)));
            *meters = quotas.keys().map(entry).collect();
            self.generation.fetch_add(1, Relaxed);
        }
        let update = |((tenant, meter), quota): ((&Tenant, &Arc<Mutex<Meter>>), &Quota)| {
            let stored = stored.get(tenant).copied();
            let elsewhere = elsewhere.get(tenant).copied();
            let here = meter.lock().update(now, *quota, stored.unwrap_or(0), elsewhere.unwrap_or_default());
            (here != QuotaUse::default()).then(|| (tenant.clone(), here))
        };
        meters.iter().zip(quotas.values()).filter_map(update).collect()
    }

    /// A tenant's quota and its use, if it has one.
    #[must_use]
    pub fn report(&self, tenant: &Tenant) -> Option<QuotaReport> {
        self.meters.lock().get(tenant).map(|meter| meter.lock().report())
    }

    /// The same for all tenants.
    #[must_use]
    pub fn reports(&self) -> BTreeMap<Tenant, QuotaReport> {
        self.meters.lock().iter().map(|(tenant, meter)| (tenant.clone(), meter.lock().report())).collect()
    }

    /// Whether the publishers of a virtual host use nine tenths of a limit, so that some may be waiting on any node.
    #[must_use]
    pub fn is_exhausted(&self, vhost: &str) -> bool {
        let report = self.report(&Tenant::Vhost(vhost.to_owned()));
        report.is_some_and(|report| report.named().any(|(_, limit, used)| used >= limit - limit / 10))
    }
}

/// The meters that one client's publishes are charged to. There are none without a quota.
#[derive(Debug, Default)]
pub(crate) struct Account {
    generation: u64,
    meters: Vec<Arc<Mutex<Meter>>>,
    /// Lets one publish pass after a wait. Otherwise busier clients of the same tenant could starve this one.
    pub(crate) has_waited: bool,
}

impl Account {
    /// Applies quotas that were added or removed.
    #[inline]
    pub(crate) fn refresh(&mut self, quotas: &Quotas, access: &Access) {
        let generation = quotas.generation.load(Relaxed);
        if std::mem::replace(&mut self.generation, generation) != generation {
            // A link is charged to its owner.
            let user = access.principal().user().map(|name| Tenant::User(name.to_owned()));
            let tenants = user.into_iter().chain([Tenant::Vhost(access.vhost.clone())]);
            let meters = quotas.meters.lock();
            self.meters = tenants.filter_map(|tenant| meters.get(&tenant).cloned()).collect();
        }
    }

    #[inline]
    pub(crate) fn is_unlimited(&self) -> bool {
        self.meters.is_empty()
    }

    /// Charges accepted publishes.
    #[inline]
    pub(crate) fn charge(&mut self, messages: u64, bytes: usize) {
        for meter in &self.meters {
            meter.lock().charge(Instant::now(), [messages, bytes as u64]);
            self.has_waited = false;
        }
    }

    /// The quota that holds the next publish back the longest. The stored bytes matter only if it `adds_data`.
    pub(crate) fn exceeded(&self, adds_data: bool) -> Option<Exceeded> {
        let exceeded = self.meters.iter().filter_map(|meter| meter.lock().exceeded(Instant::now(), adds_data));
        exceeded.max_by_key(|it| (it.until.is_none(), it.until)).filter(|it| it.until.is_none() || !self.has_waited)
    }

    pub(crate) fn allowance(&self) -> Option<Allowance> {
        let lower = |a: Allowance, b: Allowance| Allowance {
            messages: a.messages.min(b.messages),
            bytes: a.bytes.min(b.bytes),
        };
        self.meters.iter().map(|meter| meter.lock().allowance()).reduce(lower)
    }
}
