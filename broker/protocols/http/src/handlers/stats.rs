//! Counters in RabbitMQ's JSON form.

use serde_json::{Map, Value, json};

/// Counters as RabbitMQ shows them: `ack`, and `ack_details` with its rate.
pub(crate) fn counted<const N: usize>(counts: [(&str, u64); N], rates: impl FnOnce(&[u64]) -> Vec<f64>) -> Value {
    let rates = rates(&counts.map(|(_, count)| count));
    let mut stats = Map::new();
    for ((name, count), rate) in counts.into_iter().zip(rates) {
        stats.insert(name.to_owned(), count.into());
        stats.insert(format!("{name}_details"), json!({"rate": rate}));
    }
    Value::Object(stats)
}
