//! The client's side of SCRAM (RFC 5802), without channel binding.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};

use crate::Mechanism;

/// Fewer iterations would make the proof easy to crack, and more would stall the client.
const ITERATIONS: RangeInclusive<u32> = 4096..=1_000_000;

/// One exchange.
pub(crate) struct Scram {
    algorithms: (pbkdf2::Algorithm, hmac::Algorithm),
    nonce: String,
    /// The first message without its header.
    bare: String,
}

impl Scram {
    pub(crate) fn new(mechanism: Mechanism, user: &str, nonce: String) -> Self {
        let algorithms = match mechanism {
            Mechanism::ScramSha512 => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
            _ => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
        };
        let bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        Self { algorithms, nonce, bare }
    }

    pub(crate) fn first(&self) -> String {
        format!("n,,{}", self.bare)
    }

    /// The client's final message, and the one that the server must answer with; `None` if the challenge is invalid.
    pub(crate) fn answer(&self, challenge: &[u8], password: &str) -> Option<(String, String)> {
        let challenge = std::str::from_utf8(challenge).ok()?;
        let mut attributes = challenge.split(',');
        let nonce = attributes.next()?.strip_prefix("r=").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = STANDARD.decode(attributes.next()?.strip_prefix("s=")?).ok()?;
        let iterations = attributes.next()?.strip_prefix("i=")?.parse().ok().filter(|it| ITERATIONS.contains(it))?;
        let (derivation, algorithm) = self.algorithms;
        let sign = |key: &[u8], text: &[u8]| hmac::sign(&hmac::Key::new(algorithm, key), text);
        let mut salted = vec![0; algorithm.digest_algorithm().output_len()];
        pbkdf2::derive(derivation, NonZeroU32::new(iterations)?, &salt, password.as_bytes(), &mut salted);
        // `biws` is the first message's header in base64.
        let without_proof = format!("c=biws,r={nonce}");
        let signed = format!("{},{challenge},{without_proof}", self.bare);
        let key = sign(&salted, b"Client Key");
        let signature = sign(digest::digest(algorithm.digest_algorithm(), key.as_ref()).as_ref(), signed.as_bytes());
        let proof: Vec<u8> = key.as_ref().iter().zip(signature.as_ref()).map(|(key, mask)| key ^ mask).collect();
        let server = sign(sign(&salted, b"Server Key").as_ref(), signed.as_bytes());
        Some((format!("{without_proof},p={}", STANDARD.encode(proof)), format!("v={}", STANDARD.encode(server))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_the_example_of_rfc_7677_but_no_weakened_challenge() {
        let scram = Scram::new(Mechanism::ScramSha256, "user", "rOprNGfwEbeRWgbNEkqO".to_owned());
        let challenge = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let (proof, signature) = scram.answer(challenge.as_bytes(), "pencil").unwrap();
        assert!(proof.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert_eq!(signature, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        for weakened in [challenge.replace("i=4096", "i=1"), challenge.replace("r=rO", "r=")] {
            assert_eq!(scram.answer(weakened.as_bytes(), "pencil"), None);
        }
    }
}
