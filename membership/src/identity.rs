//! The identity of this process within its cluster.

use std::net::SocketAddr;

use warren_types::Process;

/// How the other nodes recognize and reach this process. It never changes.
pub(crate) struct Identity {
    process: Process,
    nonce: u64,
    address: SocketAddr,
}

impl Identity {
    /// Draws a random nonce.
    pub(crate) fn new(process: Process, address: SocketAddr) -> Self {
        Self { process, nonce: rand::random(), address }
    }

    pub(crate) fn process(&self) -> Process {
        self.process
    }

    /// Distinguishes this process from one that runs with a copy of its data directory.
    pub(crate) fn nonce(&self) -> u64 {
        self.nonce
    }

    /// The address at which other nodes reach this node's gossip and catalog.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}
