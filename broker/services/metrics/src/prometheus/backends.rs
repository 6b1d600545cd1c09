//! Metrics of the LDAP and HTTP authentication backends.

use prometheus_client::registry::Registry;
use warren_service::Cluster;

use super::CounterFamily;

pub(super) fn register(registry: &mut Registry, cluster: &dyn Cluster) {
    let Some(backends) = cluster.backends() else { return };
    let [requests, failures, cache_hits] = [(); 3].map(|()| CounterFamily::default());
    for (backend, statistics) in backends.statistics() {
        let labels = vec![("backend", backend.to_string())];
        requests.get_or_create(&labels).inc_by(statistics.requests);
        failures.get_or_create(&labels).inc_by(statistics.failures);
        cache_hits.get_or_create(&labels).inc_by(statistics.cache_hits);
    }
    registry.register("auth_backend_requests", "Logins and permission checks passed to the backend", requests);
    registry.register("auth_backend_failures", "Requests to the backend that failed or timed out", failures);
    registry.register("auth_backend_cache_hits", "Logins and permission checks answered from the cache", cache_hits);
}
