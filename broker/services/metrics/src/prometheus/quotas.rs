//! Metrics of the quotas of virtual hosts and users.

use std::collections::BTreeMap;

use warren_catalog::Tenant;
use warren_membership::QuotaReport;

use super::{Gauges, Registry};

pub(super) fn register(registry: &mut Registry, reports: &BTreeMap<Tenant, QuotaReport>) {
    let limits = Gauges::default();
    let usage = Gauges::default();
    for (tenant, report) in reports {
        let owner = if matches!(tenant, Tenant::Vhost(_)) { "vhost" } else { "user" };
        for (name, limit, used) in report.named() {
            let labels = vec![(owner, tenant.name().to_owned()), ("limit", name.to_owned())];
            limits.get_or_create(&labels).set(i64::try_from(limit).unwrap_or(i64::MAX));
            usage.get_or_create(&labels).set(i64::try_from(used).unwrap_or(i64::MAX));
        }
    }
    registry.register("quota_limit", "A limit in the quota of a virtual host or a user", limits);
    registry.register("quota_used", "The use of that limit in the whole cluster, in the same unit", usage);
}
