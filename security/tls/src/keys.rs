//! Private keys: PKCS#8, PKCS#1 and SEC1 in PEM files, with or without a password.

use std::io;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipher, BlockDecryptMut, KeyInit, KeyIvInit};
use md5::{Digest, Md5};
use pkcs8::{EncryptedPrivateKeyInfo, PrivateKeyInfo};
use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::sign::CertifiedKey;
use x509_cert::der::{AnyRef, Decode};

use crate::certificate::Fields;
use crate::{BINARY_ADVICE, certificates, invalid, read_pem};

/// The DER encoding of the object identifier of the curve P-521.
const P521: &[u8] = &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23];

const NEW_KEY: &str = "use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519. For example, create a key with `openssl \
    genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384` and reissue the certificate";

/// Why a file's key cannot be used. The messages follow the file's name.
#[derive(Debug, thiserror::Error)]
enum KeyError {
    #[error("has no private key in PEM format{}", if *.is_binary { BINARY_ADVICE } else { "" })]
    Missing { is_binary: bool },
    #[error("has a damaged private key")]
    Damaged,
    #[error(
        "has an encrypted key, but no password is set: set key-password or key-password-file of the listener (`password` in rabbitmq.conf and URIs), or \
         decrypt the key with `openssl pkey -in KEY -out NEW`"
    )]
    NoPassword,
    #[error("cannot be decrypted: the password is wrong")]
    WrongPassword,
    #[error(
        "is encrypted with an unsupported algorithm: convert it with `openssl pkcs8 -topk8 -v2 aes256 -in KEY -out NEW`"
    )]
    Cipher,
    #[error("has a P-521 key, which is not supported: {NEW_KEY}")]
    P521,
    #[error("has a key of an unsupported type or size: {NEW_KEY}")]
    Unsupported,
}

impl KeyError {
    fn in_file(self, path: &Path) -> io::Error {
        invalid(format!("{} {self}", path.display()))
    }
}

/// Reads the first private key in a file. `password` is used only if the key is encrypted.
///
/// # Errors
/// The file cannot be read or decrypted, or has no key of a supported type. The error names the file and the fix.
pub fn key(path: &Path, password: Option<&str>) -> io::Result<PrivateKeyDer<'static>> {
    let key = decode(&read_pem(path)?, password).map_err(|error| error.in_file(path))?;
    match any_supported_type(&key) {
        Ok(_) => Ok(key),
        Err(_) if key.secret_der().windows(P521.len()).any(|bytes| bytes == P521) => Err(KeyError::P521.in_file(path)),
        Err(_) => Err(KeyError::Unsupported.in_file(path)),
    }
}

/// Reads a certificate chain and its private key, for a server or a client.
///
/// # Errors
/// As [`key`] and [`certificates`], or the key is not that of the first certificate.
pub fn identity(certificate: &Path, key_file: &Path, password: Option<&str>) -> io::Result<CertifiedKey> {
    let chain = certificates(certificate)?;
    let signer = any_supported_type(&key(key_file, password)?).map_err(invalid)?;
    let identity = CertifiedKey::new(chain, signer);
    // rustls cannot parse v1 certificates, so the public keys are compared here.
    let public_key = identity.key.public_key();
    let is_own = |der: &[u8]| Fields::of(der).is_some_and(|own| public_key.as_deref() == Some(own.public_key));
    let position = identity.cert.iter().position(|der| is_own(der));
    if position == Some(0) || identity.keys_match().is_ok() {
        return Ok(identity);
    }
    let certificate = certificate.display();
    let key_file = key_file.display();
    Err(invalid(match position {
        Some(_) => format!("{certificate} is in the wrong order: the certificate for {key_file} must come first"),
        None => format!("the key in {key_file} does not match the certificate in {certificate}"),
    }))
}

/// The first PEM section with a private key. rustls reads neither encrypted sections nor their headers.
struct Section<'a> {
    label: &'a str,
    /// The cipher and the initialization vector, if the key has OpenSSL's traditional encryption.
    encryption: Option<(&'a str, &'a str)>,
    der: Vec<u8>,
}

impl<'a> Section<'a> {
    fn find(text: &'a str) -> Option<Result<Self, KeyError>> {
        let mut lines = text.split(['\n', '\r']).map(str::trim);
        let label = |line: &'a str| line.strip_prefix("-----BEGIN ")?.strip_suffix("-----");
        let label = lines.by_ref().filter_map(label).find(|label| label.ends_with("PRIVATE KEY"))?;
        let (headers, data): (Vec<&str>, Vec<&str>) =
            lines.take_while(|line| !line.starts_with("-----END ")).partition(|line| line.contains(':'));
        let encryption = headers.iter().find_map(|line| line.strip_prefix("DEK-Info:")?.trim().split_once(','));
        let der = STANDARD.decode(data.concat()).map_err(|_| KeyError::Damaged);
        Some(der.map(|der| Self { label, encryption, der }))
    }
}

fn decode(bytes: &[u8], password: Option<&str>) -> Result<PrivateKeyDer<'static>, KeyError> {
    if let Ok(plain) = PrivateKeyDer::from_pem_slice(bytes) {
        return Ok(plain);
    }
    let text = String::from_utf8_lossy(bytes);
    let is_binary = std::str::from_utf8(bytes).is_err();
    let Section { label, encryption, der } = Section::find(&text).ok_or(KeyError::Missing { is_binary })??;
    let password = || password.ok_or(KeyError::NoPassword);
    match (label, encryption) {
        ("ENCRYPTED PRIVATE KEY", _) => {
            let password = password()?;
            let encrypted = EncryptedPrivateKeyInfo::from_der(&der).map_err(|_| KeyError::Cipher)?;
            encrypted.encryption_algorithm.pbes2().ok_or(KeyError::Cipher)?;
            let plain = encrypted.decrypt(password).map_err(|_| KeyError::WrongPassword)?;
            PrivateKeyInfo::from_der(plain.as_bytes()).map_err(|_| KeyError::WrongPassword)?;
            Ok(PrivateKeyDer::Pkcs8(plain.as_bytes().to_vec().into()))
        }
        ("RSA PRIVATE KEY", Some(how)) => Ok(PrivateKeyDer::Pkcs1(decrypt_traditional(how, password()?, der)?.into())),
        ("EC PRIVATE KEY", Some(how)) => Ok(PrivateKeyDer::Sec1(decrypt_traditional(how, password()?, der)?.into())),
        ("PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY", _) => Err(KeyError::Damaged),
        _ => Err(KeyError::Unsupported),
    }
}

/// Decrypts a key with a `DEK-Info` header, as `openssl genrsa -aes256` wrote it before OpenSSL 3.
fn decrypt_traditional((cipher, iv): (&str, &str), password: &str, data: Vec<u8>) -> Result<Vec<u8>, KeyError> {
    let byte = |digits: &[u8]| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
    let iv: Vec<u8> = iv.as_bytes().chunks(2).map(byte).collect::<Option<_>>().ok_or(KeyError::Damaged)?;
    // OpenSSL's `EVP_BytesToKey` with one round of MD5. Two digests are enough for the longest key.
    let salted = [password.as_bytes(), iv.get(..8).ok_or(KeyError::Damaged)?].concat();
    let first = Md5::digest(&salted);
    let key = [first, Md5::new().chain_update(first).chain_update(&salted).finalize()].concat();
    let plain = match cipher {
        "AES-128-CBC" => decrypt_cbc::<aes::Aes128>(&key, &iv, data),
        "AES-192-CBC" => decrypt_cbc::<aes::Aes192>(&key, &iv, data),
        "AES-256-CBC" => decrypt_cbc::<aes::Aes256>(&key, &iv, data),
        "DES-EDE3-CBC" => decrypt_cbc::<des::TdesEde3>(&key, &iv, data),
        _ => return Err(KeyError::Cipher),
    };
    // One wrong password in 256 yields valid padding.
    plain.filter(|plain| AnyRef::from_der(plain).is_ok()).ok_or(KeyError::WrongPassword)
}

fn decrypt_cbc<C: BlockCipher + BlockDecryptMut + KeyInit>(
    key: &[u8],
    iv: &[u8],
    mut data: Vec<u8>,
) -> Option<Vec<u8>> {
    let decryptor = cbc::Decryptor::<C>::new_from_slices(key.get(..C::key_size())?, iv).ok()?;
    let length = decryptor.decrypt_padded_mut::<Pkcs7>(&mut data).ok()?.len();
    data.truncate(length);
    Some(data)
}
