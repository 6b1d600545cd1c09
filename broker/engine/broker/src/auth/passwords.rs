//! Checks passwords against the hashes in the catalog. Hashing is deliberately slow, so `throttle.rs` caches the
//! results and limits the attempts of each address.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use argon2::password_hash::SaltString;
use argon2::password_hash::rand_core::OsRng;
use argon2::{Argon2, PasswordHash, PasswordHasher, PasswordVerifier};
use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::auth::hashes;
use crate::auth::scram::{self, ClientKey};
use crate::auth::throttle::{Decision, Keys, Throttle};

/// Each hash computation takes a core and about 20 MB.
const MAX_CONCURRENT_HASHES: usize = 2;

/// Passwords of unknown users are checked against this hash, so that the response time does not reveal
/// which users exist. No known password matches it.
const DUMMY_HASH: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5IGlzIGhlcmU$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// A login by password.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    /// The user's name, as the client claims it.
    pub user: &'a str,
    /// The hash of the user's password; `None` if there is no such user.
    pub hash: Option<&'a str>,
    /// The password that the client has sent.
    pub password: &'a Bytes,
    /// The client's address.
    pub from: IpAddr,
}

/// An attempt that login throttling has admitted to the backends.
pub(crate) struct Admitted {
    keys: Keys,
    hash: Option<String>,
    password: Bytes,
}

/// Why a password is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// As in RabbitMQ, an empty password never logs in.
    #[error("the password is empty")]
    Empty,
    /// The error does not reveal whether the user exists.
    #[error("unknown user or wrong password")]
    Wrong,
    /// The address is throttled for this long. The password may be correct.
    #[error("too many failed logins from this address: try again in {} s", .0.as_secs() + 1)]
    TooMany(Duration),
}

/// Checks passwords, with login throttling.
#[derive(Debug)]
pub struct Passwords {
    throttle: Arc<Throttle>,
    hashing: Arc<Semaphore>,
    offers_scram: bool,
}

impl Default for Passwords {
    fn default() -> Self {
        Self::new(false)
    }
}

impl Passwords {
    /// Creates the checker of a node. With `offers_scram`, one of the node's listeners offers SCRAM.
    #[must_use]
    pub fn new(offers_scram: bool) -> Self {
        Self { throttle: Arc::default(), hashing: Arc::new(Semaphore::new(MAX_CONCURRENT_HASHES)), offers_scram }
    }

    pub(crate) fn offers_scram(&self) -> bool {
        self.offers_scram
    }

    /// Checks the result of a SCRAM exchange against a user's stored hash, with the throttling of passwords.
    pub(crate) fn verify_scram(
        &self,
        user: &str,
        hash: Option<&str>,
        key: &ClientKey,
        from: IpAddr,
    ) -> Result<(), PasswordError> {
        // The prefix separates the cached results, so that a key is never accepted as a password.
        let scope = format!("{} {}", key.mechanism.name(), hash.unwrap_or(DUMMY_HASH));
        let keys = self.throttle.keys(from, user, &scope, &key.key);
        let now = Instant::now();
        self.throttle.admit(keys, now).map_err(PasswordError::TooMany)?;
        let is_correct = key.matches(hash.unwrap_or_default());
        self.throttle.record(keys, is_correct, now);
        if is_correct { Ok(()) } else { Err(PasswordError::Wrong) }
    }

    /// Checks a password.
    ///
    /// # Errors
    /// The password is wrong, or the client's address is throttled.
    pub async fn verify(&self, attempt: Attempt<'_>) -> Result<(), PasswordError> {
        let Attempt { user, hash, password, from } = attempt;
        if password.is_empty() {
            return Err(PasswordError::Empty);
        }
        let user_exists = hash.is_some();
        let hash = hash.unwrap_or(DUMMY_HASH);
        let keys = self.throttle.keys(from, user, hash, password);
        let without_hashing = || match self.throttle.decide(keys, Instant::now()) {
            Decision::Accept => Some(Ok(())),
            Decision::Reject => Some(Err(PasswordError::Wrong)),
            Decision::Throttle(wait) => Some(Err(PasswordError::TooMany(wait))),
            Decision::Verify => None,
        };
        if let Some(result) = without_hashing() {
            return result;
        }
        // The semaphore is never closed.
        let permit = Arc::clone(&self.hashing).acquire_owned().await;
        // Another client may have sent the same password in the meantime.
        if let Some(result) = without_hashing() {
            return result;
        }
        let throttle = Arc::clone(&self.throttle);
        let hash = hash.to_owned();
        let password = password.clone();
        // The task owns the permit and records the result, because it outlives a client that disconnects.
        let checked = warren_tasks::spawn_blocking(move || {
            let is_correct = matches_hash(&hash, &password) && user_exists;
            throttle.record(keys, is_correct, Instant::now());
            drop(permit);
            is_correct
        });
        if checked.await.unwrap_or(false) { Ok(()) } else { Err(PasswordError::Wrong) }
    }

    /// Charges an attempt that several backends may check. [`Passwords::accept`] refunds it.
    pub(crate) fn admit(&self, Attempt { user, hash, password, from }: Attempt<'_>) -> Result<Admitted, PasswordError> {
        if password.is_empty() {
            return Err(PasswordError::Empty);
        }
        let keys = self.throttle.keys(from, user, hash.unwrap_or(DUMMY_HASH), password);
        self.throttle.admit(keys, Instant::now()).map_err(PasswordError::TooMany)?;
        Ok(Admitted { keys, hash: hash.map(str::to_owned), password: password.clone() })
    }

    /// Whether the password matches the hash in the catalog.
    pub(crate) async fn matches(&self, Admitted { keys, hash, password }: &Admitted) -> bool {
        let cached = || self.throttle.hashed(*keys, Instant::now());
        if let Some(matches) = cached() {
            return matches;
        }
        let permit = Arc::clone(&self.hashing).acquire_owned().await;
        if let Some(matches) = cached() {
            return matches;
        }
        let throttle = Arc::clone(&self.throttle);
        let keys = *keys;
        let hash = hash.clone();
        let password = password.clone();
        let checked = warren_tasks::spawn_blocking(move || {
            let matches = matches_hash(hash.as_deref().unwrap_or(DUMMY_HASH), &password) && hash.is_some();
            throttle.set_hashed(keys, matches, Instant::now());
            drop(permit);
            matches
        });
        checked.await.unwrap_or(false)
    }

    /// Records that a backend has accepted the password.
    pub(crate) fn accept(&self, admitted: Admitted) {
        self.throttle.record(admitted.keys, true, Instant::now());
    }
}

/// Why a password was not hashed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot hash the password: {0}")]
pub struct HashError(String);

/// Hashes a password for the catalog: a PHC string (argon2id, with a new salt), and with `for_scram` the
/// [SCRAM verifiers](scram). Hashing is slow on purpose, so it runs on a separate thread.
///
/// # Errors
/// The password is empty, the system gives no randomness, or the node is stopping.
pub async fn hash(password: String, for_scram: bool) -> Result<String, HashError> {
    if password.is_empty() {
        return Err(HashError("it is empty".to_owned()));
    }
    let hashed = warren_tasks::spawn_blocking(move || {
        let salt = SaltString::generate(&mut OsRng);
        let complete = |hash| if for_scram { scram::with_verifiers(hash, password.as_bytes()) } else { hash };
        Argon2::default().hash_password(password.as_bytes(), &salt).map(|hash| complete(hash.to_string()))
    });
    let failed = |error: &dyn std::fmt::Display| HashError(error.to_string());
    hashed.await.map_err(|error| failed(&error))?.map_err(|error| failed(&error))
}

/// Whether a stored hash belongs to a password. This is not a login, and is not throttled.
pub async fn is_hash_of(hash: String, password: String) -> bool {
    warren_tasks::spawn_blocking(move || matches_hash(&hash, password.as_bytes())).await.unwrap_or(false)
}

fn matches_hash(hash: &str, password: &[u8]) -> bool {
    if let Some(matches) = hashes::matches(hash, password) {
        return matches;
    }
    PasswordHash::new(scram::without_verifiers(hash))
        .is_ok_and(|hash| Argon2::default().verify_password(password, &hash).is_ok())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use argon2::{Algorithm, Params, Version};

    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn make(password: &str) -> String {
        let cheap = Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::new(8, 1, 1, None).unwrap());
        let salt = SaltString::encode_b64(b"a salt of some length").unwrap();
        cheap.hash_password(password.as_bytes(), &salt).unwrap().to_string()
    }

    async fn verify(passwords: &Passwords, hash: Option<&str>, password: &str) -> Result<(), PasswordError> {
        let password = Bytes::copy_from_slice(password.as_bytes());
        passwords.verify(Attempt { user: "me", hash, password: &password, from: HERE }).await
    }

    #[tokio::test]
    async fn an_empty_password_is_neither_hashed_nor_accepted() {
        assert!(hash(String::new(), false).await.is_err());
        assert_eq!(verify(&Passwords::default(), Some(&make("")), "").await, Err(PasswordError::Empty));
    }

    #[tokio::test]
    async fn a_hash_with_verifiers_accepts_its_password_and_throttles_wrong_scram_keys() {
        let stored = scram::with_verifiers(make("secret"), b"secret");
        let passwords = Passwords::default();
        assert_eq!(verify(&passwords, Some(&stored), "secret").await, Ok(()));
        let guess = |byte| {
            let key = ClientKey { mechanism: scram::Mechanism::Sha256, key: vec![byte; 32] };
            passwords.verify_scram("me", Some(&stored), &key, HERE)
        };
        assert_eq!(guess(0), Err(PasswordError::Wrong));
        assert!((1..100).map(guess).any(|result| matches!(result, Err(PasswordError::TooMany(_)))));
    }

    #[tokio::test]
    async fn only_the_password_of_the_current_hash_is_accepted() {
        let old = make("old");
        let new = make("new");
        let passwords = Passwords::default();
        for _ in 0..2 {
            assert!(verify(&passwords, Some(&old), "old").await.is_ok());
            for (hash, password) in [(old.as_str(), "new"), (&new, "old"), ("not a hash", "old")] {
                assert_eq!(verify(&passwords, Some(hash), password).await, Err(PasswordError::Wrong));
            }
            assert_eq!(verify(&passwords, None, "old").await, Err(PasswordError::Wrong));
        }
        assert!(PasswordHash::new(DUMMY_HASH).is_ok(), "an invalid hash would be rejected faster");
    }

    #[tokio::test]
    async fn new_passwords_are_throttled_and_repeated_ones_are_not() {
        let hash = make("right");
        let passwords = Passwords::default();
        for _ in 0..50 {
            // A client that still has the old password.
            assert_eq!(verify(&passwords, Some(&hash), "stale").await, Err(PasswordError::Wrong));
        }
        verify(&passwords, Some(&hash), "right").await.unwrap();
        let mut guessed = 0;
        while verify(&passwords, Some(&hash), &format!("guess {guessed}")).await == Err(PasswordError::Wrong) {
            guessed += 1;
        }
        // The stale password has used one of ten attempts. A slow machine regains one or two.
        assert!((9..=11).contains(&guessed), "{guessed}");
        verify(&passwords, Some(&hash), "right").await.unwrap();
        let error = verify(&passwords, Some(&make("other")), "other").await.unwrap_err();
        assert!(matches!(error, PasswordError::TooMany(_)), "{error}");
    }

    /// After a failover all clients reconnect together.
    #[tokio::test]
    async fn concurrent_logins_of_one_user_are_not_throttled() {
        let passwords = Arc::new(Passwords::default());
        let hash = make("right");
        let all = (0..100).map(|_| {
            let passwords = Arc::clone(&passwords);
            let hash = hash.clone();
            tokio::spawn(async move { verify(&passwords, Some(&hash), "right").await })
        });
        for one in all.collect::<Vec<_>>() {
            one.await.unwrap().unwrap();
        }
    }
}
