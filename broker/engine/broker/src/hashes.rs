//! Password hashes from elsewhere, with which users keep their passwords when they move to Warren:
//! RabbitMQ's, and bcrypt's. Our own replace them when a password is changed.

use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bcrypt::HashParts;
use md5::Md5;
use sha2::{Digest, Sha256, Sha512};

/// The length of the salt that precedes RabbitMQ's hashes.
const SALT: usize = 4;

/// The name of our own algorithm where RabbitMQ names one of its own.
const OWN: &str = "warren_argon2id";
/// The prefix of our own hashes in the catalog.
const OWN_MARK: &str = "$argon2";

/// The name of bcrypt in the definitions of LavinMQ. RabbitMQ does not know it.
const BCRYPT: &str = "lavinmq_bcrypt";
/// The prefix of bcrypt's hashes: `$2a$`, `$2b$`, `$2y$`.
const BCRYPT_MARK: &str = "$2";
/// The highest cost of a bcrypt hash. Each step doubles the time of a login, and here it is seconds.
const MOST_COST: u32 = 15;

/// RabbitMQ's algorithms, each with the length of its hashes in bytes.
const KNOWN: [(&str, usize); 3] = [
    ("rabbit_password_hashing_sha256", 32),
    ("rabbit_password_hashing_sha512", 64),
    ("rabbit_password_hashing_md5", 16),
];

/// Why a hash is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForeignHashError {
    /// The algorithm is not supported.
    #[error("unsupported hashing algorithm '{0}': set a new password for the user")]
    Algorithm(String),
    /// The hash is no base64, or has the wrong length.
    #[error("the password hash is not a base64-encoded {0} hash")]
    Malformed(String),
    /// The hash begins like one of bcrypt.
    #[error("invalid bcrypt password hash: {0}")]
    Bcrypt(String),
    /// Logins would take too long.
    #[error("the password hash has bcrypt cost {0}, expected at most {MOST_COST}: logins would be too slow")]
    Cost(u32),
}

/// Converts a hash for the catalog, from base64 and RabbitMQ's name of the algorithm, or as bcrypt
/// writes it. An empty hash belongs to a user who cannot log in with a password. If no algorithm is
/// named, the hash determines it.
///
/// # Errors
/// See [`ForeignHashError`].
pub fn keep(hash: &str, algorithm: Option<&str>) -> Result<String, ForeignHashError> {
    if hash.is_empty() {
        return Ok(String::new());
    }
    if hash.starts_with(BCRYPT_MARK) {
        let parts = HashParts::from_str(hash).map_err(|error| ForeignHashError::Bcrypt(error.to_string()))?;
        return match parts.get_cost() {
            ..=MOST_COST => Ok(hash.to_owned()),
            cost => Err(ForeignHashError::Cost(cost)),
        };
    }
    let malformed = || ForeignHashError::Malformed(algorithm.unwrap_or(KNOWN[0].0).to_owned());
    let octets = STANDARD.decode(hash).map_err(|_| malformed())?;
    let by_length = || KNOWN.into_iter().find(|(_, length)| octets.len() == SALT + length).map(|(name, _)| name);
    let algorithm = algorithm.filter(|name| !name.is_empty()).or_else(by_length).ok_or_else(malformed)?;
    if algorithm == OWN {
        return String::from_utf8(octets).ok().filter(|own| own.starts_with(OWN_MARK)).ok_or_else(malformed);
    }
    let known = KNOWN.into_iter().find(|(name, _)| *name == algorithm);
    let (name, length) = known.ok_or_else(|| ForeignHashError::Algorithm(algorithm.to_owned()))?;
    if octets.len() == SALT + length { Ok(format!("${name}${hash}")) } else { Err(malformed()) }
}

/// The opposite of [`keep`]: hash and algorithm of a password in the catalog.
#[must_use]
pub fn show(kept: &str) -> (String, &'static str) {
    match split(kept) {
        Some((name, hash)) => (hash.to_owned(), name),
        None if kept.is_empty() => (String::new(), KNOWN[0].0),
        None if kept.starts_with(BCRYPT_MARK) => (kept.to_owned(), BCRYPT),
        None => (STANDARD.encode(kept), OWN),
    }
}

fn split(kept: &str) -> Option<(&'static str, &str)> {
    let (name, hash) = kept.strip_prefix('$')?.split_once('$')?;
    KNOWN.into_iter().find(|(known, _)| *known == name).map(|(known, _)| (known, hash))
}

/// Whether the password matches a hash from elsewhere; `None` if it is one of our own.
pub(crate) fn matches(kept: &str, password: &[u8]) -> Option<bool> {
    if kept.starts_with(BCRYPT_MARK) {
        return Some(bcrypt::verify(password, kept).unwrap_or(false));
    }
    let (name, hash) = split(kept)?;
    let octets = STANDARD.decode(hash).unwrap_or_default();
    let Some((salt, expected)) = octets.split_at_checked(SALT) else { return Some(false) };
    let salted = [salt, password].concat();
    let found = match name {
        "rabbit_password_hashing_md5" => Md5::digest(&salted).to_vec(),
        "rabbit_password_hashing_sha512" => Sha512::digest(&salted).to_vec(),
        _ => Sha256::digest(&salted).to_vec(),
    };
    // Compares in constant time, so that the duration does not reveal how much is correct.
    Some(found.len() == expected.len() && found.iter().zip(expected).fold(0, |sum, (a, b)| sum | (a ^ b)) == 0)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_password_that_was_hashed_elsewhere_is_right_here_too() {
        // The first one is from RabbitMQ's documentation, for the password "test12".
        let salted = |digest: Vec<u8>| STANDARD.encode([b"salt".to_vec(), digest].concat());
        for (hash, algorithm) in [
            ("kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR".to_owned(), KNOWN[0].0),
            (salted(Sha512::digest(b"salttest12").to_vec()), KNOWN[1].0),
            (salted(Md5::digest(b"salttest12").to_vec()), KNOWN[2].0),
        ] {
            let kept = keep(&hash, Some(algorithm)).unwrap();
            assert_eq!((matches(&kept, b"test12"), matches(&kept, b"test13")), (Some(true), Some(false)));
            assert_eq!(keep(&hash, None).as_ref(), Ok(&kept), "by its length");
            assert_eq!(show(&kept), (hash, algorithm));
        }
        assert_eq!(matches("$argon2id$v=19$m=1,t=1,p=1$YWJjZGVmZ2g$aaaa", b""), None);
    }

    #[test]
    fn bcrypts_hashes_are_kept_as_they_are() {
        // Made by other programs: `htpasswd -B`, and LavinMQ for its user guest.
        for (hash, password) in [
            ("$2y$05$bvIG6Nmid91Mu9RcmmWZfO5HJIMCT8riNW0hEp8f6/FuA2/mHZFpe", "password"),
            (&*bcrypt::hash("guest", 4).unwrap(), "guest"),
        ] {
            for algorithm in [None, Some(BCRYPT)] {
                assert_eq!(keep(hash, algorithm).as_deref(), Ok(hash));
            }
            assert_eq!(show(hash), (hash.to_owned(), BCRYPT));
            assert_eq!((matches(hash, password.as_bytes()), matches(hash, b"else")), (Some(true), Some(false)));
        }
        assert!(matches!(keep("$2b$05$short", None), Err(ForeignHashError::Bcrypt(_))));
        let slow = "$2y$31$bvIG6Nmid91Mu9RcmmWZfO5HJIMCT8riNW0hEp8f6/FuA2/mHZFpe";
        assert_eq!(keep(slow, None), Err(ForeignHashError::Cost(31)));
    }

    #[test]
    fn our_own_hashes_travel_too_and_others_are_refused() {
        let own = "$argon2id$v=19$m=8,t=1,p=1$YWJjZGVmZ2g$aaaaaaaa";
        let (hash, algorithm) = show(own);
        assert_eq!(keep(&hash, Some(algorithm)).as_deref(), Ok(own));
        assert_eq!((keep("", Some("whatever")), show("")), (Ok(String::new()), (String::new(), KNOWN[0].0)));
        assert!(matches!(keep("YWI=", Some("rabbit_password_hashing_bcrypt")), Err(ForeignHashError::Algorithm(_))));
        assert!(matches!(keep("YWI=", Some(KNOWN[0].0)), Err(ForeignHashError::Malformed(_))));
        assert!(matches!(keep("!", None), Err(ForeignHashError::Malformed(_))));
    }
}
