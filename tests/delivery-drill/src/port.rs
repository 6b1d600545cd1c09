//! Ports of this machine for servers that are killed and started again.

use std::net::TcpListener;

use anyhow::anyhow;
use rand::Rng;

/// Below the ports that the system gives to connections, which would take it while the server is down.
const PORTS: std::ops::Range<u16> = 15_000..20_000;

/// Finds a free port.
///
/// # Errors
/// All ports that were tried are in use.
pub fn free() -> anyhow::Result<u16> {
    // Not the drill's own generator: the port must not be the same in two runs at once.
    let mut tries = (0..100).map(|_| rand::rng().random_range(PORTS));
    tries.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).ok_or_else(|| anyhow!("no port is free"))
}
