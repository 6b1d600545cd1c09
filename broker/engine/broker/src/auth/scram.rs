//! The server's side of SCRAM (RFC 5802), without channel binding.
//!
//! SCRAM cannot use an Argon2 hash, so a verifier for each mechanism is made when a password is set. The verifiers follow
//! the hash in the user's stored string, separated by spaces and in the format of RFC 5803, and therefore travel with it
//! in definitions, backups and standby sites. They are easier to crack than the hash, so they are made only if a listener
//! offers SCRAM.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};
use warren_catalog::Capability;

use crate::ports::Broker;

/// Kafka's clients accept 4,096 to 16,384 iterations, and repeat them for each connection.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();
const SALT_SIZE: usize = 16;

/// A SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// `SCRAM-SHA-256`.
    Sha256,
    /// `SCRAM-SHA-512`.
    Sha512,
}

impl Mechanism {
    /// The SASL name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    fn algorithms(self) -> (pbkdf2::Algorithm, hmac::Algorithm) {
        match self {
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
            Self::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
        }
    }

    fn hmac(self, key: &[u8], text: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithms().1, key), text).as_ref().to_vec()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithms().1.digest_algorithm(), bytes).as_ref().to_vec()
    }

    fn verifier(self, password: &[u8], salt: &[u8]) -> String {
        let (derivation, hmac) = self.algorithms();
        let mut salted = vec![0; hmac.digest_algorithm().output_len()];
        pbkdf2::derive(derivation, ITERATIONS, salt, password, &mut salted);
        let stored_key = STANDARD.encode(self.digest(&self.hmac(&salted, b"Client Key")));
        let server_key = STANDARD.encode(self.hmac(&salted, b"Server Key"));
        format!("{}${ITERATIONS}:{}${stored_key}:{server_key}", self.name(), STANDARD.encode(salt))
    }
}

/// Whether a password that is set now gets verifiers. Earlier releases cannot read a hash that has them.
#[must_use]
pub fn is_enabled(broker: &dyn Broker) -> bool {
    broker.passwords().offers_scram() && broker.catalog().supports(Capability::ScramVerifiers)
}

/// Appends a verifier for each mechanism to a password's hash.
pub(crate) fn with_verifiers(hash: String, password: &[u8]) -> String {
    let verifier = |mechanism: Mechanism| mechanism.verifier(password, &rand::random::<[u8; SALT_SIZE]>());
    [hash, verifier(Mechanism::Sha256), verifier(Mechanism::Sha512)].join(" ")
}

/// A stored hash without its verifiers.
pub(crate) fn without_verifiers(stored: &str) -> &str {
    stored.split_once(' ').map_or(stored, |(hash, _)| hash)
}

/// Whether a stored hash has verifiers.
#[must_use]
pub fn has_verifiers(stored: &str) -> bool {
    Verifier::find(stored, Mechanism::Sha256).is_some()
}

/// The iterations of a stored hash's verifier for this mechanism; `None` if it has no such verifier.
#[must_use]
pub fn iterations(stored: &str, mechanism: Mechanism) -> Option<u32> {
    Verifier::find(stored, mechanism)?.iterations.parse().ok()
}

struct Verifier<'a> {
    iterations: &'a str,
    /// In base64.
    salt: &'a str,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl<'a> Verifier<'a> {
    fn find(stored: &'a str, mechanism: Mechanism) -> Option<Self> {
        let text = stored.split(' ').find_map(|part| part.strip_prefix(mechanism.name())?.strip_prefix('$'))?;
        let (parameters, keys) = text.split_once('$')?;
        let (iterations, salt) = parameters.split_once(':')?;
        let (stored_key, server_key) = keys.split_once(':')?;
        let stored_key = STANDARD.decode(stored_key).ok()?;
        let server_key = STANDARD.decode(server_key).ok()?;
        Some(Self { iterations, salt, stored_key, server_key })
    }
}

/// A client's first message.
#[derive(Debug)]
pub struct ClientFirst {
    /// The name that the client claims.
    pub name: String,
    gs2_header: String,
    bare: String,
    nonce: String,
}

impl ClientFirst {
    /// Parses the message. Returns `None` if it is malformed or requires channel binding. The authorization identity is
    /// ignored, as it is for PLAIN.
    #[must_use]
    pub fn parse(message: &[u8]) -> Option<Self> {
        let message = std::str::from_utf8(message).ok()?;
        let (_, bare) = message.strip_prefix(['n', 'y'])?.strip_prefix(',')?.split_once(',')?;
        let mut attributes = bare.split(',');
        let name = attributes.next()?.strip_prefix("n=")?.replace("=2C", ",").replace("=3D", "=");
        let nonce = attributes.next()?.strip_prefix("r=")?.to_owned();
        Some(Self { name, gs2_header: message[..message.len() - bare.len()].to_owned(), bare: bare.to_owned(), nonce })
    }

    /// Answers the message for a user of the catalog. A user without a verifier gets a stable salt that looks real, so
    /// the answer does not reveal which users exist.
    #[must_use]
    pub fn challenge(self, mechanism: Mechanism, broker: &dyn Broker, user: &str) -> Challenge {
        let stored = broker.catalog().user(user).map(|user| user.password_hash.clone()).unwrap_or_default();
        let decoy = mechanism.hmac(&broker.cluster_number().to_be_bytes(), user.as_bytes());
        let nonce = format!("{:032x}", rand::random::<u128>());
        self.challenge_with(mechanism, &stored, &decoy[..SALT_SIZE], &nonce)
    }

    fn challenge_with(self, mechanism: Mechanism, stored: &str, decoy_salt: &[u8], own_nonce: &str) -> Challenge {
        let nonce = format!("{}{own_nonce}", self.nonce);
        let verifier = Verifier::find(stored, mechanism);
        let message = match &verifier {
            Some(Verifier { salt, iterations, .. }) => format!("r={nonce},s={salt},i={iterations}"),
            None => format!("r={nonce},s={},i={ITERATIONS}", STANDARD.encode(decoy_salt)),
        };
        let (stored_key, server_key) = verifier.map(|found| (found.stored_key, found.server_key)).unwrap_or_default();
        Challenge { message, mechanism, first: self, nonce, stored_key, server_key }
    }
}

/// The server's first message, and the state of the exchange.
pub struct Challenge {
    /// The message to send.
    pub message: String,
    mechanism: Mechanism,
    first: ClientFirst,
    nonce: String,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Challenge {
    /// Parses the client's final message; `None` if it is malformed. Returns the key to authenticate with, and the
    /// server's final message, which may be sent only after the login has succeeded.
    #[must_use]
    pub fn finish(&self, message: &[u8]) -> Option<(ClientKey, String)> {
        let (without_proof, proof) = std::str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let mut attributes = without_proof.split(',');
        let binding = attributes.next()?.strip_prefix("c=")?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        // librdkafka before 2.6.1 puts its own nonce in front of the combined one.
        if binding != STANDARD.encode(&self.first.gs2_header) || !nonce.ends_with(&self.nonce) {
            return None;
        }
        let signed = format!("{},{},{without_proof}", self.first.bare, self.message);
        let signature = self.mechanism.hmac(&self.stored_key, signed.as_bytes());
        let proof = STANDARD.decode(proof).ok().filter(|proof| proof.len() == signature.len())?;
        let key = proof.iter().zip(signature).map(|(proof, signature)| proof ^ signature).collect();
        let last = format!("v={}", STANDARD.encode(self.mechanism.hmac(&self.server_key, signed.as_bytes())));
        Some((ClientKey { mechanism: self.mechanism, key }, last))
    }
}

/// The key that a client's proof yields. It depends only on the password and the salt, so login throttling can treat it
/// like a password. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientKey {
    pub(crate) mechanism: Mechanism,
    pub(crate) key: Vec<u8>,
}

impl ClientKey {
    /// Whether the key belongs to a verifier in a stored hash. The comparison is of digests, so its duration reveals
    /// nothing about the key.
    pub(crate) fn matches(&self, stored: &str) -> bool {
        let digest = self.mechanism.digest(&self.key);
        Verifier::find(stored, self.mechanism).is_some_and(|verifier| verifier.stored_key == digest)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// The example of RFC 7677.
    const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                        p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn exchange(password: &str, nonce: &str) -> Option<(bool, String)> {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let stored = format!("$argon2id$x {}", Mechanism::Sha256.verifier(password.as_bytes(), &salt));
        let first = ClientFirst::parse(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
        let (key, last) = first.challenge_with(Mechanism::Sha256, &stored, b"", nonce).finish(LAST.as_bytes())?;
        assert!(!key.matches(without_verifiers(&stored)));
        Some((key.matches(&stored), last))
    }

    #[test]
    fn accepts_the_example_of_the_rfc_but_no_other_password_and_no_replay() {
        assert_eq!(exchange("pencil", NONCE), Some((true, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=".into())));
        assert!(!exchange("pen", NONCE).unwrap().0);
        assert_eq!(exchange("pencil", "another"), None);
    }

    #[test]
    fn unescapes_names_and_rejects_channel_binding() {
        assert_eq!(ClientFirst::parse(b"y,a=x,n=a=2Cb=3D2C,r=1,tokenauth=false").unwrap().name, "a,b=2C");
        assert!(ClientFirst::parse(b"p=tls-unique,,n=a,r=1").is_none());
    }
}
