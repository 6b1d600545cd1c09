//! The addresses that a listener reports to clients of protocols that connect to particular nodes.

use warren_broker::ports::{Broker, Endpoint};

use crate::report::ConnectionInfo;

/// The address that this node advertises for one listener.
#[derive(Clone, Debug, Default)]
pub struct Advertisement {
    /// The listener's name. Clients are directed to the listeners of other nodes that have the same name.
    pub listener: &'static str,
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// Whether `host` only stands for this machine, as in a container without a configured address. Each client is then
    /// directed to the IP address that it connected to.
    pub follows_client: bool,
}

impl Advertisement {
    /// The host at which this client reaches this node.
    #[must_use]
    pub fn host_for(&self, client: &ConnectionInfo) -> String {
        match client.addresses {
            Some((_, local)) if self.follows_client => local.ip().to_canonical().to_string(),
            _ => self.host.clone(),
        }
    }

    /// The addresses at which this client reaches the live nodes that have this listener, ordered by node.
    #[must_use]
    pub fn endpoints_for(&self, client: &ConnectionInfo, broker: &dyn Broker) -> Vec<Endpoint> {
        let mut endpoints = broker.endpoints(self.listener);
        for endpoint in endpoints.iter_mut().filter(|endpoint| self.follows_client && endpoint.host == self.host) {
            endpoint.host = self.host_for(client);
        }
        endpoints
    }
}
