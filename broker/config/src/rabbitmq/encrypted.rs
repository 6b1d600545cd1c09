//! Decrypts the values that `rabbitmqctl encode` has written, with the parameters of `config_entry_decoder`.
//!
//! A value is the base64 of a salt, an initialization vector and an encrypted Erlang term. The key comes from PBKDF2.

use std::num::NonZeroU32;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use blowfish::Blowfish;
use cbc::cipher::block_padding::NoPadding;
use cbc::cipher::{BlockCipher, BlockDecryptMut, KeyInit, KeyIvInit};
use ring::pbkdf2;

use super::erlang::Term;
use super::translation::{Entry, Translation};
use crate::error::Origin;
use crate::read_text;

const SALT_LENGTH: usize = 16;

#[derive(Clone, Copy)]
struct Cipher {
    key_length: usize,
    iv_length: usize,
    decrypt: Decrypt,
}

/// Takes the key, the initialization vector and the data, which it decrypts in place.
type Decrypt = fn(&[u8], &[u8], &mut [u8]) -> Option<()>;

/// The first one is RabbitMQ's default, and the last one is the example of its documentation.
const CIPHERS: [(&str, Cipher); 4] = [
    ("aes_128_cbc", Cipher { key_length: 16, iv_length: 16, decrypt: decrypt_cbc::<aes::Aes128> }),
    ("aes_192_cbc", Cipher { key_length: 24, iv_length: 16, decrypt: decrypt_cbc::<aes::Aes192> }),
    ("aes_256_cbc", Cipher { key_length: 32, iv_length: 16, decrypt: decrypt_cbc::<aes::Aes256> }),
    ("blowfish_cfb64", Cipher { key_length: 16, iv_length: 8, decrypt: decrypt_blowfish_cfb }),
];

struct Decoder {
    cipher: Cipher,
    hash: pbkdf2::Algorithm,
    iterations: NonZeroU32,
    passphrase: String,
}

/// Replaces the encrypted values of all settings with their text.
pub(super) fn translate(t: &mut Translation<'_>) {
    let encrypted = t.entries.iter().filter_map(|(key, entry)| Some((key.clone(), ciphertext(entry)?.to_owned())));
    let encrypted: Vec<(String, String)> = encrypted.collect();
    let has_passphrase = t.has("config_entry_decoder.passphrase");
    let decoder = if encrypted.is_empty() { None } else { decoder(t) };
    t.take_all("config_entry_decoder");
    for (key, ciphertext) in encrypted {
        let Some(entry) = t.take(&key) else { continue };
        match decoder.as_ref().map(|decoder| decoder.decrypt(&ciphertext)) {
            Some(Some(value)) => t.insert(Entry { term: Some(Term::Text(value.clone())), value, ..entry }),
            Some(None) => t.refuse(&entry, "cannot decrypt a text: check the passphrase, cipher, hash and iterations"),
            None if has_passphrase => {}
            None => {
                t.refuse(&entry, "an encrypted value needs the passphrase of config_entry_decoder in advanced.config")
            }
        }
    }
}

/// `{encrypted, Value}`, or a password with the tag `encrypted:` in rabbitmq.conf.
fn ciphertext(entry: &Entry) -> Option<&str> {
    let is_password = entry.key.ends_with("pass") || entry.key.ends_with("password");
    match &entry.term {
        Some(term) => tagged(term, "encrypted"),
        None => {
            entry.value.strip_prefix("encrypted:").filter(|_| is_password && matches!(entry.origin, Origin::File(_)))
        }
    }
}

/// The text of `{tag, Text}`.
fn tagged<'a>(term: &'a Term, tag: &str) -> Option<&'a str> {
    let Term::Tuple(parts) = term else { return None };
    let [Term::Atom(found), Term::Text(text)] = &parts[..] else { return None };
    (found == tag).then_some(text)
}

fn decoder(t: &mut Translation<'_>) -> Option<Decoder> {
    let [passphrase, cipher, hash, iterations] =
        ["passphrase", "cipher", "hash", "iterations"].map(|name| t.take(&format!("config_entry_decoder.{name}")));
    let hashes = [
        ("sha", pbkdf2::PBKDF2_HMAC_SHA1),
        ("sha256", pbkdf2::PBKDF2_HMAC_SHA256),
        ("sha384", pbkdf2::PBKDF2_HMAC_SHA384),
        ("sha512", pbkdf2::PBKDF2_HMAC_SHA512),
    ];
    let entry = passphrase?;
    let passphrase = match (&entry.term, entry.term.as_ref().and_then(|term| tagged(term, "file"))) {
        (Some(Term::Text(text)), _) => Ok(text.clone()),
        (_, Some(file)) => match read_text(Path::new(file)) {
            Ok(text) => Ok(text.lines().next().unwrap_or_default().to_owned()),
            Err(error) => Err(error.to_string()),
        },
        _ => Err("expected a binary or {file, Path}; Warren does not prompt for the passphrase".to_owned()),
    };
    Some(Decoder {
        passphrase: passphrase.map_err(|reason| t.refuse(&entry, reason)).ok()?,
        cipher: cipher.map_or(Some(CIPHERS[0].1), |entry| t.choice(&entry, &CIPHERS))?,
        hash: hash.map_or(Some(pbkdf2::PBKDF2_HMAC_SHA256), |entry| t.choice(&entry, &hashes))?,
        iterations: iterations.map_or(Some(NonZeroU32::MIN), |it| t.expect(&it, it.value.parse().ok(), "1 or more"))?,
    })
}

impl Decoder {
    /// `None` unless the value decrypts to a binary or a string.
    fn decrypt(&self, value: &str) -> Option<String> {
        let mut bytes = STANDARD.decode(value).ok()?;
        let (salt, rest) = bytes.split_at_mut_checked(SALT_LENGTH)?;
        let (iv, data) = rest.split_at_mut_checked(self.cipher.iv_length)?;
        let mut key = vec![0; self.cipher.key_length];
        pbkdf2::derive(self.hash, self.iterations, salt, self.passphrase.as_bytes(), &mut key);
        (self.cipher.decrypt)(&key, iv, data)?;
        let unpadded = data.len().checked_sub(usize::from(*data.last()?))?;
        // Erlang's external term format: the version, the type and the length.
        let (length, text) = match data[..unpadded] {
            [131, 109, a, b, c, d, ref text @ ..] => (u32::from_be_bytes([a, b, c, d]), text),
            [131, 107, a, b, ref text @ ..] => (u16::from_be_bytes([a, b]).into(), text),
            _ => return None,
        };
        String::from_utf8(text.to_vec()).ok().filter(|text| u32::try_from(text.len()) == Ok(length))
    }
}

fn decrypt_cbc<C: BlockCipher + BlockDecryptMut + KeyInit>(key: &[u8], iv: &[u8], data: &mut [u8]) -> Option<()> {
    cbc::Decryptor::<C>::new_from_slices(key, iv).ok()?.decrypt_padded_mut::<NoPadding>(data).ok().map(drop)
}

fn decrypt_blowfish_cfb(key: &[u8], iv: &[u8], data: &mut [u8]) -> Option<()> {
    let cipher = <Blowfish as blowfish::cipher::KeyInit>::new_from_slice(key).ok()?;
    let mut feedback = blowfish::cipher::Block::<Blowfish>::try_from(iv).ok()?;
    for chunk in data.chunks_mut(iv.len()) {
        blowfish::cipher::BlockCipherEncrypt::encrypt_block(&cipher, &mut feedback);
        for (byte, stream) in chunk.iter_mut().zip(feedback.iter_mut()) {
            let ciphertext = *byte;
            *byte ^= *stream;
            *stream = ciphertext;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::super::testing::{error, load};

    /// "secret" under the passphrase "sesame", as RabbitMQ 4.2 encrypts it with these parameters.
    const VALUES: [(&str, &str); 3] = [
        ("", "DBQWmEzrjciAloucTkP2gDHDCEQ24F2nEMv1eWk8/FmlUIUqNmq0v0x5N1IyXgD0"),
        (
            ", {cipher, aes_256_cbc}, {hash, sha512}, {iterations, 1000}",
            "kD87ZqXjFePiZayXYN0ZUQfQ4aYClFCU4GBy87MYYXAyLz03z/Tv9dbaAEckJ57+",
        ),
        (", {cipher, blowfish_cfb64}, {iterations, 10}", "9GFZdMjGfuQe3IZesii2mV0qGDGUJEo3tnEsTXeY17MZHzs="),
    ];

    #[test]
    fn values_are_decrypted_in_both_syntaxes() {
        for (parameters, value) in VALUES {
            let terms = format!(
                r#"[{{rabbit, [{{default_user, {{encrypted, <<"{value}">>}}}},
                {{config_entry_decoder, [{{passphrase, {{file, "ROOT/etc/rabbitmq/phrase"}}}}{parameters}]}}]}}]."#
            );
            let conf = format!("default_pass = encrypted:{value}");
            let files = |phrase| [("advanced.config", &*terms), ("rabbitmq.conf", &*conf), ("phrase", phrase)];
            let users = load(&files("sesame\n"), &[]).config.users;
            assert_eq!((&*users.default_user, users.default_password.expose()), ("secret", "secret"));
            let found = error(&files("wrong"), &[]);
            assert!(found.contains("rabbitmq.conf:1:1: default_pass: cannot decrypt"), "{found}");
        }
    }
}
