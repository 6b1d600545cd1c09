//! A client's socket and address, independent of the transport.

mod peek;
pub(crate) mod proxy_protocol;
mod socket;

use std::net::SocketAddr;

pub(crate) use socket::is_closed;
pub use socket::{ReadHalf, Socket};

use crate::report::TlsInfo;

/// The network endpoint of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The client's address. Behind a proxy, this is the address from the PROXY protocol header.
    pub address: SocketAddr,
    /// The address that the client connected to.
    pub local: SocketAddr,
    /// The TLS parameters, if the connection is encrypted.
    pub tls: Option<TlsInfo>,
    /// The user that the client's verified TLS certificate names.
    pub certificate_user: Option<String>,
}

impl Peer {
    /// A client without TLS.
    #[must_use]
    pub fn plain(address: SocketAddr, local: SocketAddr) -> Self {
        Self { address, local, tls: None, certificate_user: None }
    }
}
