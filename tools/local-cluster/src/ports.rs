//! Finds ports for a local cluster that are free for both TCP and UDP.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use super::ClusterError;
use super::layout::{HOST, Node};
use super::protocols::PROTOCOLS;

/// The environment variable that replaces [`DEFAULT_RANGE`].
const RANGE_VARIABLE: &str = "WARREN_PORT_RANGE";
/// Where to look for free ports. This is below the range that the system uses for outgoing
/// connections, so that a stopped node's ports are still free when it returns.
const DEFAULT_RANGE: Range<u16> = 20_000..32_000;
/// Ports are given out in blocks. A block with a used port is skipped: it may belong to another
/// cluster with a stopped node, which will need its ports again.
const BLOCK: u16 = 16;

pub(super) struct Ports {
    /// Whole blocks.
    range: Range<u16>,
    next: u16,
    given: BTreeSet<u16>,
}

/// The whole blocks within `FIRST-LAST`; `None` if there are none, or the text is not a range.
fn parse_range(text: &str) -> Option<Range<u16>> {
    let (first, last) = text.split_once('-')?;
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    let range = first.max(1).checked_next_multiple_of(BLOCK)?..last.saturating_add(1) / BLOCK * BLOCK;
    (!range.is_empty()).then_some(range)
}

impl Ports {
    /// Starts at a block that depends on the process, so that clusters that are made at the same
    /// time do not choose the same ports.
    pub(super) fn new<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Result<Self, ClusterError> {
        let range = match std::env::var_os(RANGE_VARIABLE).map(|text| text.to_string_lossy().into_owned()) {
            Some(text) => parse_range(&text).ok_or(ClusterError::InvalidPortRange(text))?,
            None => DEFAULT_RANGE,
        };
        let blocks = u32::from((range.end - range.start) / BLOCK);
        let block = std::process::id().wrapping_mul(0x9E37_79B1) % blocks;
        let given = nodes
            .into_iter()
            .flat_map(|node| {
                let config = &node.config;
                let optional = PROTOCOLS.iter().filter_map(|protocol| (protocol.listen)(config));
                optional.chain([config.amqp.listen, config.http.listen, config.peer.listen, config.membership.listen])
            })
            .map(|listen| listen.port())
            .collect();
        Ok(Self { next: range.start + u16::try_from(block).unwrap_or(0) * BLOCK, range, given })
    }

    /// This port, unless it is in use or belongs to one of the cluster's nodes.
    pub(super) fn take(&mut self, port: u16) -> Option<SocketAddr> {
        let address = SocketAddr::new(HOST, port);
        (TcpListener::bind(address).is_ok() && self.given.insert(port)).then_some(address)
    }

    pub(super) fn free(&mut self) -> Result<SocketAddr, ClusterError> {
        let address = |port| SocketAddr::new(HOST, port);
        let is_unused = |port| TcpListener::bind(address(port)).is_ok() && UdpSocket::bind(address(port)).is_ok();
        for _ in self.range.clone() {
            let port = self.next;
            let skips = port.is_multiple_of(BLOCK) && !(port..port + BLOCK).all(is_unused);
            let next = port + if skips { BLOCK } else { 1 };
            self.next = if next == self.range.end { self.range.start } else { next };
            if !skips && is_unused(port) && self.given.insert(port) {
                return Ok(address(port));
            }
        }
        Err(ClusterError::NoPorts(HOST))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_reduced_to_whole_blocks() {
        assert_eq!(parse_range("20000-22999"), Some(20_000..22_992));
        assert_eq!(parse_range("0-65535"), Some(16..65_520));
        for invalid in ["", "20000", "20001-20020", "30000-20000", "1-70000", "a-b"] {
            assert_eq!(parse_range(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_preferred_port_that_is_in_use_is_not_taken() {
        let running = TcpListener::bind((HOST, 0)).unwrap();
        assert_eq!(Ports::new([]).unwrap().take(running.local_addr().unwrap().port()), None);
    }

    #[test]
    fn a_block_with_a_used_port_is_skipped() {
        let mut ports = Ports::new([]).unwrap();
        let first = ports.free().unwrap();
        let _running = TcpListener::bind(first).unwrap();
        let mut others = Ports::new([]).unwrap();
        for _ in 0..BLOCK {
            assert_ne!(others.free().unwrap().port() / BLOCK, first.port() / BLOCK);
        }
    }
}
