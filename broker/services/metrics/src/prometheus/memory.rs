//! Metrics of the memory budget.

use warren_memory::{Budget, Pool, Purpose};

use super::{Gauges, Registry};

pub(super) fn register(registry: &mut Registry, budget: &Budget) {
    let mut add = |name: &str, help: &str, measure: fn(&Pool) -> usize| {
        let gauges = Gauges::default();
        for purpose in Purpose::ALL {
            let value = i64::try_from(measure(budget.pool(purpose))).unwrap_or(i64::MAX);
            gauges.get_or_create(&vec![("purpose", purpose.name().to_owned())]).set(value);
        }
        registry.register(name, help, gauges);
    };
    add("memory_budget_limit_bytes", "The size of a pool of the memory budget", Pool::limit);
    add("memory_budget_used_bytes", "The bytes that are reserved from that pool", Pool::used);
    add("memory_budget_waiters", "The reservations that wait for room in that pool", Pool::waiters);
}
