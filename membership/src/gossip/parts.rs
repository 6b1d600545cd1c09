//! Splits gossip's messages into datagrams that need no IP fragments, which many networks drop (RFC 8085, section 3.2).
//!
//! Releases up to 0.4.0 cannot read parts. A node therefore announces that it can with a suffix on its whole messages,
//! which those releases ignore.
//!
//! ```text
//! whole: message | SUFFIX
//! part:  MARK | message number (2) | index (1) | count (1) | bytes
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The most bytes of a message in one datagram. With all headers, the packet stays within IPv6's minimum MTU of 1,280.
pub(super) const MAX_PART: usize = 1_150;
/// Neither a message of chitchat nor a sealed datagram starts like this.
const MARK: [u8; 2] = *b"WP";
const SUFFIX: [u8; 8] = *b"W-parts1";
/// The most peers whose state is kept. Their addresses may be forged in a cluster without a secret.
const MAX_PEERS: usize = 256;

/// The peers that can read parts, each with its incomplete message.
#[derive(Debug, Default)]
pub(super) struct Parts {
    number: u16,
    peers: BTreeMap<SocketAddr, Incomplete>,
}

#[derive(Debug, Default)]
struct Incomplete {
    number: [u8; 2],
    parts: BTreeMap<u8, Vec<u8>>,
}

impl Parts {
    /// Whether a message to this peer is too large for one packet, and cannot be split.
    pub(super) fn needs_fragments(&self, to: SocketAddr, message: &[u8]) -> bool {
        message.len() > MAX_PART && !self.peers.contains_key(&to)
    }

    /// The payloads of the datagrams that carry a message.
    pub(super) fn split(&mut self, to: SocketAddr, message: &[u8]) -> Vec<Vec<u8>> {
        let parts = message.chunks(MAX_PART);
        match u8::try_from(parts.len()) {
            Ok(count @ 2..) if self.peers.contains_key(&to) => {
                self.number = self.number.wrapping_add(1);
                let number = self.number.to_le_bytes();
                (0..count)
                    .zip(parts)
                    .map(|(index, part)| [&MARK[..], &number, &[index, count], part].concat())
                    .collect()
            }
            // The suffix must not make the largest messages exceed a datagram.
            _ if message.len() > MAX_PART => vec![message.to_vec()],
            _ => vec![[message, &SUFFIX].concat()],
        }
    }

    /// Returns the message that a payload is or completes. A lost part loses its message, which gossip tolerates.
    pub(super) fn join(&mut self, from: SocketAddr, mut payload: Vec<u8>) -> Option<Vec<u8>> {
        let Some(part) = payload.strip_prefix(&MARK) else {
            if payload.ends_with(&SUFFIX) {
                payload.truncate(payload.len() - SUFFIX.len());
                self.peer(from);
            } else if payload.len() <= MAX_PART {
                // The peer was downgraded.
                self.peers.remove(&from);
            }
            return Some(payload);
        };
        let (&[low, high, index, count], bytes) = part.split_first_chunk().filter(|(_, it)| it.len() <= MAX_PART)?;
        let incomplete = self.peer(from);
        if std::mem::replace(&mut incomplete.number, [low, high]) != [low, high] {
            incomplete.parts.clear();
        }
        incomplete.parts.insert(index, bytes.to_vec());
        let is_complete = incomplete.parts.keys().copied().eq(0..count);
        is_complete.then(|| std::mem::take(&mut incomplete.parts).into_values().flatten().collect())
    }

    fn peer(&mut self, address: SocketAddr) -> &mut Incomplete {
        if self.peers.len() >= MAX_PEERS && !self.peers.contains_key(&address) {
            self.peers.clear();
        }
        self.peers.entry(address).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

    fn message(length: usize) -> Vec<u8> {
        (0..length).map(|nth| (nth % 251) as u8).collect()
    }

    #[test]
    fn a_message_is_split_only_for_a_peer_that_can_join_it() {
        let mut ours = Parts::default();
        let mut theirs = Parts::default();
        let large = message(60_000);
        assert_eq!(ours.split(PEER, &large), std::slice::from_ref(&large));
        assert_eq!(ours.join(PEER, theirs.split(PEER, &message(9)).remove(0)), Some(message(9)));
        let parts = ours.split(PEER, &large);
        assert!(parts.iter().all(|part| part.len() <= MAX_PART + 6));
        let joined: Vec<_> = parts.into_iter().rev().filter_map(|part| theirs.join(PEER, part)).collect();
        assert_eq!(joined, std::slice::from_ref(&large));
        ours.join(PEER, message(9));
        assert!(ours.needs_fragments(PEER, &large), "the peer was downgraded");
    }

    #[test]
    fn parts_of_different_messages_are_never_mixed() {
        let mut ours = Parts::default();
        let mut theirs = Parts::default();
        ours.peer(PEER);
        let mut first = ours.split(PEER, &message(2_000));
        let second = ours.split(PEER, &[7; 2_000]);
        assert_eq!(theirs.join(PEER, first.remove(0)), None);
        let joined: Vec<_> = second.into_iter().rev().filter_map(|part| theirs.join(PEER, part)).collect();
        assert_eq!(joined, [[7; 2_000]]);
        assert_eq!(theirs.join(PEER, MARK.to_vec()), None);
    }
}
