//! Metrics of integrity incidents.

use warren_broker::monitoring::incidents::{IncidentKind, Incidents};

use super::{Gauges, Registry};

pub(super) fn register(registry: &mut Registry, incidents: &Incidents) {
    let open = incidents.list();
    let by_kind = Gauges::default();
    for kind in IncidentKind::ALL {
        let count = open.iter().filter(|incident| incident.kind == kind).count();
        by_kind.get_or_create(&vec![("kind", kind.as_str().to_owned())]).set(i64::try_from(count).unwrap_or(i64::MAX));
    }
    registry.register("incidents", "Unacknowledged integrity incidents of this node, by kind", by_kind);
}
