//! The server properties in `connection.start`.
//!
//! Clients select features and interpret errors by `product` and `version`, so these two name the broker that Warren is
//! compatible with. Other properties identify Warren itself.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_amqp::{FieldTable, Sequence, Value};
use warren_broker::sites::identity::{BROKER, LINK_PRODUCT, PRODUCT, VERSION, WARREN, has_property};
use warren_broker::sites::{DRAINED, SERVES_LINKS};

use super::Settings;

const BROKER_VERSION: &str = "broker_version";

/// How long an early link may take to open its second connection.
const RECONNECT_WINDOW: Duration = Duration::from_secs(300);

/// The properties for one client. `drained`: this site rejects clients. `resumes`: all nodes support publisher sessions.
/// `serves_links`: see [`SERVES_LINKS`]. `to_early_link`: the client may be a link of an early release.
pub(super) fn build(
    settings: &Settings,
    cluster: &str,
    drained: bool,
    (resumes, serves_links): (bool, bool),
    to_early_link: bool,
) -> FieldTable {
    let capabilities = [
        "publisher_confirms",
        "exchange_exchange_bindings",
        "basic.nack",
        "consumer_cancel_notify",
        "connection.blocked",
        "consumer_priorities",
        "authentication_failure_close",
        "per_consumer_qos",
        "direct_reply_to",
    ];
    let capabilities: FieldTable = capabilities.map(|name| (name, Value::from(true))).into();
    let product = if to_early_link { WARREN } else { &settings.product };
    FieldTable::from([
        ("capabilities", Value::from(capabilities)),
        (PRODUCT, Value::text(product.to_owned())),
        (VERSION, Value::text(settings.version.clone())),
        (BROKER, Value::from(WARREN)),
        (BROKER_VERSION, Value::from(env!("CARGO_PKG_VERSION"))),
        ("cluster_name", Value::text(cluster.to_owned())),
        ("platform", Value::text(format!("Rust on {}", std::env::consts::OS))),
        ("information", Value::from("Licensed under the Apache License 2.0")),
        (DRAINED, Value::from(drained)),
        (SERVES_LINKS, Value::from(serves_links)),
        (Sequence::OFFERED, Value::from(resumes)),
    ])
}

/// Addresses from which links of early versions have connected. These recognize a Warren by
/// `product` alone, and check it on a separate connection before they open the one that they use.
/// So later connections from the same address get `Warren` as the product.
#[derive(Debug, Default)]
pub(super) struct EarlyLinks(Mutex<HashMap<IpAddr, Instant>>);

impl EarlyLinks {
    /// Remembers the address if the client is such a link. Links of later versions send their version.
    pub(super) fn record(&self, client: &FieldTable, address: IpAddr) {
        if has_property(client, PRODUCT, LINK_PRODUCT) && client.get(VERSION).is_none() {
            let mut seen = self.0.lock();
            seen.retain(|_, when| when.elapsed() < RECONNECT_WINDOW);
            seen.insert(address, Instant::now());
        }
    }

    /// Whether a client from this address may be such a link.
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.0.lock().get(&address).is_some_and(|when| when.elapsed() < RECONNECT_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use warren_broker::sites::identity::is_warren;

    use super::*;

    #[test]
    fn links_recognize_warren_regardless_of_the_product() {
        let server = |product| FieldTable::from([("product", Value::from(product)), ("version", Value::from("1.0.0"))]);
        assert!(is_warren(&build(&Settings::default(), "warren", false, (true, true), false)));
        assert!(is_warren(&server("Warren")), "an early version");
        assert!(!is_warren(&server("RabbitMQ")));
    }
}
