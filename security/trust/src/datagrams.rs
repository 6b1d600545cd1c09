//! Encrypted datagrams, which cannot be read, modified, forged or replayed without the secret.
//!
//! Every process picks a random *session* at startup. A datagram carries its sender's session, and inside
//! the seal also its receiver's. A recorded datagram is therefore useless after the receiver restarts,
//! independent of clocks, and within a session its sequence number prevents replay. A sender that does
//! not know the receiver's session learns it from the reply, and then resends.
//!
//! ```text
//! mark (2) | sender's session (16) | number (8) | seal(receiver's session (16) | kind (1) | payload)
//! ```

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};

use crate::secret::Secret;
use crate::{AuthFailure, Keys, Trust};

/// The magic number and format version. Unencrypted gossip datagrams start differently.
const MARK: [u8; 2] = [b'W', 1];
/// Notifies a sender that its datagrams are rejected. It is unauthenticated, so it is only logged.
const REFUSAL: [u8; 3] = [b'W', 1, 0];

const HEAD: usize = 2 + 16 + 8;
const NO_SESSION: Session = [0; 16];
/// Larger payloads travel in two parts, because a UDP datagram holds 65,507 bytes.
const PART: usize = 60_000;
/// How many sent datagrams are remembered with their destinations.
const REMEMBERED: usize = 256;
/// The maximum number of peer sessions. Beyond it, this node starts a new session, which invalidates
/// all datagrams sent to it before.
const SESSIONS: usize = 1_024;
/// How often a node that may have no secret is tried with a sealed datagram. It logs each of them.
const TRY_AGAIN: Duration = Duration::from_secs(10);

type Session = [u8; 16];

/// The kinds of payload.
const WHOLE: u8 = 0;
const FIRST: u8 = 1;
const SECOND: u8 = 2;
/// Reports the receiver's session to the sender of the datagram with this number.
const WELCOME: u8 = 3;

/// Encrypts outgoing datagrams and decrypts incoming ones. It does no IO.
#[derive(Debug)]
pub struct Datagrams {
    trust: Trust,
    me: Session,
    number: u64,
    partners: HashMap<SocketAddr, Session>,
    sent: VecDeque<Sent>,
    received: HashMap<Session, Received>,
    tried: HashMap<SocketAddr, Instant>,
}

/// A datagram whose receiver may answer with its session.
#[derive(Debug)]
struct Sent {
    /// Its number, or both if it has two parts.
    numbers: RangeInclusive<u64>,
    to: SocketAddr,
    /// The payload, if it must be resent once the session is known.
    held: Option<Vec<u8>>,
}

/// The replay window of a peer session.
#[derive(Debug, Default)]
struct Received {
    /// The highest number so far.
    highest: u64,
    /// Which of the 64 numbers below and including it were received.
    seen: u64,
    /// The first of two parts, with its number.
    first: Option<(u64, Vec<u8>)>,
}

impl Received {
    /// Whether this number is new. Very late ones do not count.
    fn take(&mut self, number: u64) -> bool {
        if number > self.highest {
            self.seen = self.seen.checked_shl(u32::try_from(number - self.highest).unwrap_or(u32::MAX)).unwrap_or(0);
            self.highest = number;
        }
        let bit = 1_u64.checked_shl(u32::try_from(self.highest - number).unwrap_or(u32::MAX)).unwrap_or(0);
        let new = bit != 0 && self.seen & bit == 0;
        self.seen |= bit;
        new
    }
}

/// The result of opening a datagram.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Opened {
    /// A payload from a trusted node.
    pub payload: Option<Vec<u8>>,
    /// Datagrams to send because of it.
    pub answers: Vec<(SocketAddr, Vec<u8>)>,
}

impl Datagrams {
    /// Begins a session.
    #[must_use]
    pub fn new(trust: Trust) -> Self {
        Self {
            trust,
            me: draw(),
            number: 0,
            partners: HashMap::new(),
            sent: VecDeque::new(),
            received: HashMap::new(),
            tried: HashMap::new(),
        }
    }

    /// The datagrams that carry a payload to an address.
    pub fn seal(&mut self, to: SocketAddr, payload: Vec<u8>) -> Vec<Vec<u8>> {
        let Some(keys) = self.trust.keys() else { return vec![payload] };
        let partner = self.partners.get(&to).copied();
        if partner.is_none() && self.trust.admits_all {
            // It is not known yet whether the peer has the secret.
            let mut both = vec![payload.clone()];
            if self.tries(to) {
                both.extend(self.parts(&keys, to, NO_SESSION, payload));
            }
            return both;
        }
        self.parts(&keys, to, partner.unwrap_or(NO_SESSION), payload)
    }

    fn tries(&mut self, to: SocketAddr) -> bool {
        self.tried.retain(|_, at| at.elapsed() < TRY_AGAIN);
        let is_due = !self.tried.contains_key(&to);
        self.tried.entry(to).or_insert_with(Instant::now);
        is_due
    }

    fn parts(&mut self, keys: &Keys, to: SocketAddr, partner: Session, payload: Vec<u8>) -> Vec<Vec<u8>> {
        let first = self.number + 1;
        let datagrams = match payload.split_at_checked(PART) {
            Some((first, second)) if !second.is_empty() => {
                vec![self.datagram(keys, partner, FIRST, first), self.datagram(keys, partner, SECOND, second)]
            }
            _ => vec![self.datagram(keys, partner, WHOLE, &payload)],
        };
        if self.sent.len() == REMEMBERED {
            self.sent.pop_front();
        }
        let held = (partner == NO_SESSION).then_some(payload);
        self.sent.push_back(Sent { numbers: first..=self.number, to, held });
        datagrams
    }

    fn datagram(&mut self, keys: &Keys, to: Session, kind: u8, payload: &[u8]) -> Vec<u8> {
        self.number += 1;
        let mut head = [0; HEAD];
        head[..2].copy_from_slice(&MARK);
        head[2..18].copy_from_slice(&self.me);
        head[18..].copy_from_slice(&self.number.to_le_bytes());
        let mut body = Vec::with_capacity(17 + payload.len() + CHACHA20_POLY1305.tag_len());
        body.extend(to);
        body.push(kind);
        body.extend(payload);
        let sealed = keys
            .secrets
            .first()
            .and_then(|secret| key(secret, &self.me))
            .and_then(|key| key.seal_in_place_append_tag(nonce(self.number), Aad::from(head), &mut body).ok());
        // Sealing fails only for payloads of many gigabytes.
        assert!(sealed.is_some(), "invariant violated: datagrams are sealed");
        [&head[..], &body].concat()
    }

    /// Opens a datagram from an address.
    pub fn open(&mut self, from: SocketAddr, datagram: &[u8]) -> Opened {
        let keys = self.trust.keys();
        let is_sealed = datagram.starts_with(&MARK);
        let Some(keys) = keys else {
            if is_sealed {
                self.trust.failures.log(from, AuthFailure::SecretRequired);
                return Opened::default();
            }
            return Opened { payload: Some(datagram.to_vec()), ..Opened::default() };
        };
        if datagram == REFUSAL {
            self.trust.failures.log(from, AuthFailure::SecretRejected);
            return Opened::default();
        }
        if !is_sealed && self.trust.admits_all {
            // If it knew the secret before, it does not any more.
            self.partners.remove(&from);
            return Opened { payload: Some(datagram.to_vec()), ..Opened::default() };
        }
        match open(&keys, datagram) {
            Some(message) => self.take(&keys, from, message),
            None => {
                self.trust
                    .failures
                    .log(from, if is_sealed { AuthFailure::DifferentSecret } else { AuthFailure::NoSecret });
                Opened { payload: None, answers: vec![(from, REFUSAL.to_vec())] }
            }
        }
    }

    fn take(&mut self, keys: &Keys, from: SocketAddr, message: Message) -> Opened {
        let Message { sender, number, receiver, kind, payload } = message;
        if receiver != self.me {
            // The sender does not know this session. Two nodes that both lack the other's session would
            // otherwise exchange these replies forever.
            let answers = match kind {
                WELCOME => Vec::new(),
                _ => vec![(from, self.datagram(keys, sender, WELCOME, &number.to_le_bytes()))],
            };
            return Opened { payload: None, answers };
        }
        if self.received.len() >= SESSIONS && !self.received.contains_key(&sender) {
            self.me = draw();
            self.received.clear();
            return Opened::default();
        }
        let received = self.received.entry(sender).or_default();
        if !received.take(number) {
            return Opened::default();
        }
        let payload = match kind {
            WHOLE => payload,
            FIRST => {
                received.first = Some((number, payload));
                return Opened::default();
            }
            SECOND => match received.first.take() {
                Some((before, first)) if before + 1 == number => [first, payload].concat(),
                _ => return Opened::default(),
            },
            _ => return self.welcomed(keys, sender, &payload),
        };
        self.know(from, sender);
        Opened { payload: Some(payload), answers: Vec::new() }
    }

    /// Handles a peer's report of its session, and resends the held payload.
    fn welcomed(&mut self, keys: &Keys, partner: Session, number: &[u8]) -> Opened {
        let Ok(number) = number.try_into().map(u64::from_le_bytes) else { return Opened::default() };
        let asked = self.sent.iter().position(|sent| sent.numbers.contains(&number));
        let Some(sent) = asked.and_then(|index| self.sent.remove(index)) else { return Opened::default() };
        self.know(sent.to, partner);
        let again = sent.held.map(|payload| self.parts(keys, sent.to, partner, payload)).unwrap_or_default();
        Opened { payload: None, answers: again.into_iter().map(|datagram| (sent.to, datagram)).collect() }
    }

    fn know(&mut self, address: SocketAddr, partner: Session) {
        if self.partners.len() >= SESSIONS && !self.partners.contains_key(&address) {
            self.partners.clear();
        }
        self.partners.insert(address, partner);
    }
}

struct Message {
    sender: Session,
    number: u64,
    receiver: Session,
    kind: u8,
    payload: Vec<u8>,
}

/// Opens a datagram that was sealed with one of the secrets.
fn open(keys: &Arc<Keys>, datagram: &[u8]) -> Option<Message> {
    let (head, body) = datagram.split_at_checked(HEAD)?;
    let sender: Session = head.get(2..18)?.try_into().ok()?;
    let number = u64::from_le_bytes(head.get(18..)?.try_into().ok()?);
    if !head.starts_with(&MARK) {
        return None;
    }
    keys.secrets.iter().find_map(|secret| {
        let mut body = body.to_vec();
        let opened = key(secret, &sender)?.open_in_place(nonce(number), Aad::from(head), &mut body).ok()?;
        let (receiver, rest) = opened.split_first_chunk::<16>()?;
        let (kind, payload) = rest.split_first()?;
        Some(Message { sender, number, receiver: *receiver, kind: *kind, payload: payload.to_vec() })
    })
}

/// The key of one session.
fn key(secret: &Secret, session: &Session) -> Option<LessSafeKey> {
    UnboundKey::new(&CHACHA20_POLY1305, &secret.key("datagrams", session)).ok().map(LessSafeKey::new)
}

/// Every session has a key of its own, and numbers its datagrams, so no nonce comes twice.
fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

fn draw() -> Session {
    let mut session = NO_SESSION;
    // Without random numbers from the system, no process of this kind would have started.
    let drawn = SystemRandom::new().fill(&mut session);
    assert!(drawn.is_ok(), "invariant violated: session IDs are random");
    session
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
