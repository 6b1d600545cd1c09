//! Token signing keys in PEM files, as RabbitMQ's `auth_oauth2.signing_keys` names them.

use std::io;
use std::path::Path;

use jsonwebtoken::DecodingKey;
use x509_cert::der::Decode;
use x509_cert::der::asn1::UintRef;
use x509_cert::der::oid::db::rfc5912::{ID_EC_PUBLIC_KEY, RSA_ENCRYPTION, SECP_256_R_1, SECP_384_R_1};
use x509_cert::der::oid::db::rfc8410::ID_ED_25519;
use x509_cert::spki::SubjectPublicKeyInfoRef;

/// Reads the public key in a file, or that of its certificate.
pub(crate) fn read(file: &Path) -> io::Result<DecodingKey> {
    decode(&warren_tls::public_key(file)?)
        .ok_or_else(|| warren_tls::invalid(format!("{}: expected an RSA, P-256, P-384 or Ed25519 key", file.display())))
}

fn decode(der: &[u8]) -> Option<DecodingKey> {
    let info = SubjectPublicKeyInfoRef::from_der(der).ok()?;
    let key = info.subject_public_key.as_bytes()?;
    match (info.algorithm.oid, info.algorithm.parameters_oid().ok()) {
        (RSA_ENCRYPTION, _) => {
            let [modulus, exponent] = <[UintRef<'_>; 2]>::from_der(key).ok()?;
            Some(DecodingKey::from_rsa_raw_components(modulus.as_bytes(), exponent.as_bytes()))
        }
        (ID_EC_PUBLIC_KEY, Some(SECP_256_R_1 | SECP_384_R_1)) => Some(DecodingKey::from_ec_der(key)),
        (ID_ED_25519, _) => Some(DecodingKey::from_ed_der(key)),
        _ => None,
    }
}
