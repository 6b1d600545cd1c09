//! Recognizes the local operator, who uses the control socket and needs no user in the catalog.

use axum::extract::ConnectInfo;
use axum::http::header;
use axum::http::request::Parts;

use crate::listener::Caller;
use crate::peers::FromPeer;
use crate::state::Api;

/// The operator's name in the audit log and in events.
pub(crate) const NAME: &str = "control-socket";

/// The `Authorization` header with which a node forwards the operator's requests to other nodes.
pub(crate) const AUTHORIZATION: &str = "Warren-Operator";

/// Marks a request that has arrived on the control socket, or on the control port from a caller with the secret.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FromSocket;

/// Whether the request is the operator's, on this node's socket or forwarded by another node.
///
/// Without a cluster secret, the port for nodes cannot authenticate its callers. A node then accepts forwarded
/// requests only if it has a control socket itself, so that other deployments keep requiring a password there.
pub(crate) fn is_operator(api: &Api, parts: &Parts) -> bool {
    let is_forwarded = parts.extensions.get::<FromPeer>().is_some()
        && parts.headers.get(header::AUTHORIZATION).is_some_and(|value| value == AUTHORIZATION);
    let is_node = parts.extensions.get::<ConnectInfo<Caller>>().is_some_and(|caller| caller.is_node);
    parts.extensions.get::<FromSocket>().is_some() || is_forwarded && (is_node || api.settings.has_control_socket)
}
