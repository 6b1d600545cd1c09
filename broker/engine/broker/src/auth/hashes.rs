//! Imported password hashes (RabbitMQ's formats and bcrypt), which let users keep their passwords when they migrate to
//! Warren. An Argon2 hash replaces them when the password is changed.

use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bcrypt::HashParts;
use md5::Md5;
use sha2::{Digest, Sha256, Sha512};

/// The length of the salt that precedes RabbitMQ's hashes.
const SALT_LEN: usize = 4;

/// The name of Warren's native algorithm in the `hashing_algorithm` field.
const NATIVE: &str = "warren_argon2id";
/// The prefix of native hashes in the catalog.
const NATIVE_PREFIX: &str = "$argon2";

/// The name of bcrypt in the definitions of LavinMQ. RabbitMQ does not know it.
const BCRYPT: &str = "lavinmq_bcrypt";
/// The prefix of bcrypt's hashes: `$2a$`, `$2b$`, `$2y$`.
const BCRYPT_PREFIX: &str = "$2";
/// The maximum bcrypt cost. Each increment doubles the time of a login, which takes seconds at this cost.
const MAX_BCRYPT_COST: u32 = 15;

/// RabbitMQ's algorithms, each with the length of its hashes in bytes.
const RABBITMQ_ALGORITHMS: [(&str, usize); 3] = [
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
    /// The hash is not valid base64, or has the wrong length.
    #[error("the password hash is not a base64-encoded {0} hash")]
    Malformed(String),
    /// The hash has bcrypt's prefix but is invalid.
    #[error("invalid bcrypt password hash: {0}")]
    Bcrypt(String),
    /// Logins would take too long.
    #[error("the password hash has bcrypt cost {0}, expected at most {MAX_BCRYPT_COST}: logins would be too slow")]
    Cost(u32),
}

/// Converts a hash to the catalog's form. The input is either base64 with RabbitMQ's name of the algorithm, or a bcrypt
/// string. An empty hash means that the user cannot log in with a password. Without an algorithm, the hash's length
/// determines it.
///
/// # Errors
/// See [`ForeignHashError`].
pub fn keep(hash: &str, algorithm: Option<&str>) -> Result<String, ForeignHashError> {
    if hash.is_empty() {
        return Ok(String::new());
    }
    if hash.starts_with(BCRYPT_PREFIX) {
        let parts = HashParts::from_str(hash).map_err(|error| ForeignHashError::Bcrypt(error.to_string()))?;
        return match parts.get_cost() {
            ..=MAX_BCRYPT_COST => Ok(hash.to_owned()),
            cost => Err(ForeignHashError::Cost(cost)),
        };
    }
    let malformed = || ForeignHashError::Malformed(algorithm.unwrap_or(RABBITMQ_ALGORITHMS[0].0).to_owned());
    let bytes = STANDARD.decode(hash).map_err(|_| malformed())?;
    let by_length =
        || RABBITMQ_ALGORITHMS.into_iter().find(|(_, length)| bytes.len() == SALT_LEN + length).map(|(name, _)| name);
    let algorithm = algorithm.filter(|name| !name.is_empty()).or_else(by_length).ok_or_else(malformed)?;
    if algorithm == NATIVE {
        return String::from_utf8(bytes).ok().filter(|native| native.starts_with(NATIVE_PREFIX)).ok_or_else(malformed);
    }
    let known = RABBITMQ_ALGORITHMS.into_iter().find(|(name, _)| *name == algorithm);
    let (name, length) = known.ok_or_else(|| ForeignHashError::Algorithm(algorithm.to_owned()))?;
    if bytes.len() == SALT_LEN + length { Ok(format!("${name}${hash}")) } else { Err(malformed()) }
}

/// The inverse of [`keep`]: returns the exported hash and algorithm of a stored hash.
#[must_use]
pub fn show(stored: &str) -> (String, &'static str) {
    match split(stored) {
        Some((name, hash)) => (hash.to_owned(), name),
        None if stored.is_empty() => (String::new(), RABBITMQ_ALGORITHMS[0].0),
        None if stored.starts_with(BCRYPT_PREFIX) => (stored.to_owned(), BCRYPT),
        None => (STANDARD.encode(stored), NATIVE),
    }
}

fn split(stored: &str) -> Option<(&'static str, &str)> {
    let (name, hash) = stored.strip_prefix('$')?.split_once('$')?;
    RABBITMQ_ALGORITHMS.into_iter().find(|(known, _)| *known == name).map(|(known, _)| (known, hash))
}

/// Whether the password matches an imported hash; `None` if the hash is native.
pub(crate) fn matches(stored: &str, password: &[u8]) -> Option<bool> {
    if stored.starts_with(BCRYPT_PREFIX) {
        return Some(bcrypt::verify(password, stored).unwrap_or(false));
    }
    let (name, hash) = split(stored)?;
    let bytes = STANDARD.decode(hash).unwrap_or_default();
    let Some((salt, expected)) = bytes.split_at_checked(SALT_LEN) else { return Some(false) };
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
    fn rabbitmq_hashes_are_verified() {
        // The first one is from RabbitMQ's documentation, for the password "test12".
        let salted = |digest: Vec<u8>| STANDARD.encode([b"salt".to_vec(), digest].concat());
        for (hash, algorithm) in [
            ("kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR".to_owned(), RABBITMQ_ALGORITHMS[0].0),
            (salted(Sha512::digest(b"salttest12").to_vec()), RABBITMQ_ALGORITHMS[1].0),
            (salted(Md5::digest(b"salttest12").to_vec()), RABBITMQ_ALGORITHMS[2].0),
        ] {
            let stored = keep(&hash, Some(algorithm)).unwrap();
            assert_eq!((matches(&stored, b"test12"), matches(&stored, b"test13")), (Some(true), Some(false)));
            assert_eq!(keep(&hash, None).as_ref(), Ok(&stored), "by its length");
            assert_eq!(show(&stored), (hash, algorithm));
        }
        assert_eq!(matches("$argon2id$v=19$m=1,t=1,p=1$YWJjZGVmZ2g$aaaa", b""), None);
    }

    #[test]
    fn bcrypt_hashes_are_stored_unchanged() {
        // The first hash is from `htpasswd -B`. The second has the form that LavinMQ uses for its user guest.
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
    fn native_hashes_round_trip_and_invalid_hashes_are_rejected() {
        let native = "$argon2id$v=19$m=8,t=1,p=1$YWJjZGVmZ2g$aaaaaaaa";
        let (hash, algorithm) = show(native);
        assert_eq!(keep(&hash, Some(algorithm)).as_deref(), Ok(native));
        assert_eq!(
            (keep("", Some("whatever")), show("")),
            (Ok(String::new()), (String::new(), RABBITMQ_ALGORITHMS[0].0))
        );
        assert!(matches!(keep("YWI=", Some("rabbit_password_hashing_bcrypt")), Err(ForeignHashError::Algorithm(_))));
        assert!(matches!(keep("YWI=", Some(RABBITMQ_ALGORITHMS[0].0)), Err(ForeignHashError::Malformed(_))));
        assert!(matches!(keep("!", None), Err(ForeignHashError::Malformed(_))));
    }
}
