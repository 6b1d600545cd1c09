//! A bounded cache of a backend's replies. Its keys are HMACs of the requests, so it holds no passwords.

use std::collections::{HashMap, VecDeque};
use std::hash::{Hash, Hasher};
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use ring::hmac;
use ring::rand::SystemRandom;
use tokio::time::Instant;

use crate::request::{Reply, Request};

/// Above this number of entries, the oldest is evicted.
const MAX_ENTRIES: usize = 65_536;

/// The fingerprint of a request.
pub(crate) type Key = [u8; 32];

#[derive(Debug)]
pub(crate) struct Cache {
    secret: hmac::Key,
    ttl: Duration,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    replies: HashMap<Key, Reply>,
    /// The keys of `replies` with their expiry, earliest first.
    order: VecDeque<(Instant, Key)>,
}

/// Feeds the bytes of a `Hash` implementation, which are prefix-free, to an HMAC.
struct Signer(hmac::Context);

impl Hasher for Signer {
    fn write(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(&self) -> u64 {
        self.0.clone().sign().as_ref().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }
}

impl Cache {
    pub(crate) fn new(ttl: Duration) -> io::Result<Self> {
        let secret = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new())
            .map_err(|_| io::Error::other("the system's random number generator failed"))?;
        Ok(Self { secret, ttl, entries: Mutex::default() })
    }

    pub(crate) fn key(&self, request: &Request) -> Key {
        let mut signer = Signer(hmac::Context::with_key(&self.secret));
        request.hash(&mut signer);
        let mut key = Key::default();
        key.copy_from_slice(signer.0.sign().as_ref());
        key
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Reply> {
        let mut entries = self.entries.lock();
        let now = Instant::now();
        while entries.order.front().is_some_and(|(expiry, _)| *expiry <= now) {
            entries.evict();
        }
        entries.replies.get(key).cloned()
    }

    pub(crate) fn clear(&self) {
        *self.entries.lock() = Entries::default();
    }

    /// Stores a reply. An existing entry keeps its expiry.
    pub(crate) fn insert(&self, key: Key, reply: Reply) {
        let mut entries = self.entries.lock();
        if entries.replies.insert(key, reply).is_none() {
            entries.order.push_back((Instant::now() + self.ttl, key));
        }
        if entries.order.len() > MAX_ENTRIES {
            entries.evict();
        }
    }
}

impl Entries {
    fn evict(&mut self) {
        if let Some((_, key)) = self.order.pop_front() {
            self.replies.remove(&key);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn different_credentials_have_different_keys() {
        let cache = Cache::new(Duration::ZERO).unwrap();
        let key = |name: &str, password: Option<&str>| {
            cache.key(&Request::Login { name: name.to_owned(), password: password.map(|text| text.as_bytes().into()) })
        };
        assert_eq!(key("ab", Some("c")), key("ab", Some("c")));
        for other in [key("a", Some("bc")), key("ab", Some("d")), key("ab", None), key("abc", None)] {
            assert_ne!(key("ab", Some("c")), other);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn entries_expire_and_their_number_is_bounded() {
        let cache = Cache::new(Duration::from_secs(10)).unwrap();
        let key = |number: usize| std::array::from_fn(|index| number.to_le_bytes()[index % 4]);
        (0..=MAX_ENTRIES).for_each(|number| cache.insert(key(number), None));
        assert_eq!((cache.get(&key(0)), cache.get(&key(1))), (None, Some(None)));
        tokio::time::advance(Duration::from_secs(9)).await;
        assert_eq!(cache.get(&key(1)), Some(None));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(cache.get(&key(1)), None);
        assert!(cache.entries.lock().replies.is_empty());
    }
}
