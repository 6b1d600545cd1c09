//! Loopback ports for servers that are killed and restarted.

use std::net::TcpListener;

use anyhow::anyhow;
use rand::Rng;

/// Below the ephemeral range, so that no outgoing connection takes a port while its server is down.
const PORTS: std::ops::Range<u16> = 15_000..20_000;

/// Finds a free port.
///
/// # Errors
/// All ports that were tried are in use.
pub fn free() -> anyhow::Result<u16> {
    // Not seeded, because concurrent runs with the same seed need different ports.
    let mut tries = (0..100).map(|_| rand::rng().random_range(PORTS));
    tries.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).ok_or_else(|| anyhow!("no port is free"))
}
