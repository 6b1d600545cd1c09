//! Inspection of this node's client connections.

use warren_broker::clients::ConnectionReport;

use crate::BoxFuture;

/// The fields by which connections are selected.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    /// The connection's name.
    pub name: &'a str,
    /// Its user.
    pub user: &'a str,
    /// Its virtual host.
    pub vhost: &'a str,
}

/// Given a connection's name and user, returns the reason to close it, or `None` to leave it open.
pub type CloseReason<'a> = &'a (dyn Fn(&str, &str) -> Option<String> + Sync);

/// The client connections of this node.
pub trait Connections: Send + Sync {
    /// Collects reports from the connections that pass the filter.
    fn reports(&self, filter: &dyn Fn(&Client<'_>) -> bool) -> BoxFuture<'_, Vec<ConnectionReport>>;

    /// The name and user of an open or recently closed connection.
    fn identify(&self, number: u64) -> Option<(String, String)>;

    /// Closes connections and returns their number.
    fn close(&self, reason: CloseReason<'_>) -> usize;
}
