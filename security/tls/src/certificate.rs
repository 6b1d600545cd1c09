//! Reads the few fields of a certificate that rustls does not expose, and verifies X.509 v1 certificates, which
//! rustls rejects. `openssl x509 -req` issued them by default before OpenSSL 3.2.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_cert::der::asn1::BitStringRef;
use x509_cert::der::{AnyRef, Decode, Reader, SliceReader};
use x509_cert::time::Validity;

/// The tag of the version field, which v1 certificates omit.
const VERSION_TAG: u8 = 0xa0;

/// A certificate's fields, each with its DER header. Unlike a full parser, this accepts the oversized serial numbers
/// and odd extensions of private CAs.
pub(crate) struct Fields<'a> {
    pub(crate) is_v1: bool,
    pub(crate) public_key: &'a [u8],
    validity: Validity,
    issuer: &'a [u8],
    subject: &'a [u8],
    signed: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
}

/// The contents of a DER value, without its header.
fn contents(value: &[u8]) -> Option<&[u8]> {
    AnyRef::from_der(value).ok().map(AnyRef::value)
}

/// Splits the contents of a DER sequence into its values.
fn values(contents: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = SliceReader::new(contents).ok()?;
    let mut values = Vec::new();
    while !reader.is_finished() {
        values.push(reader.tlv_bytes().ok()?);
    }
    Some(values)
}

fn bits(value: &[u8]) -> Option<&[u8]> {
    BitStringRef::from_der(value).ok()?.as_bytes()
}

impl<'a> Fields<'a> {
    pub(crate) fn of(certificate: &'a [u8]) -> Option<Self> {
        let [signed, algorithm, signature] = values(contents(certificate)?)?[..] else { return None };
        let fields = values(contents(signed)?)?;
        let has_version = fields.first()?.first() == Some(&VERSION_TAG);
        let [_serial, signed_algorithm, issuer, validity, subject, public_key, ref extensions @ ..] =
            fields[usize::from(has_version)..]
        else {
            return None;
        };
        let is_v1 = !has_version && extensions.is_empty() && signed_algorithm == algorithm;
        let validity = Validity::from_der(validity).ok()?;
        Some(Self { is_v1, public_key, validity, issuer, subject, signed, algorithm, signature })
    }

    pub(crate) fn expiry(&self) -> SystemTime {
        self.validity.not_after.to_system_time()
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// Whether one of the CAs has signed this certificate itself. CAs with name constraints do not count, since
    /// nothing here would enforce them.
    pub(crate) fn is_signed_by(&self, authorities: &[TrustAnchor<'_>], supported: &WebPkiSupportedAlgorithms) -> bool {
        let (Some(issuer), Some(algorithm), Some(signature)) =
            (contents(self.issuer), contents(self.algorithm), bits(self.signature))
        else {
            return false;
        };
        let algorithms = || supported.all.iter().copied().filter(|known| *known.signature_alg_id() == *algorithm);
        authorities.iter().any(|authority| {
            *authority.subject == *issuer
                && authority.name_constraints.is_none()
                && verifies(&authority.subject_public_key_info, algorithms(), self.signed, signature)
        })
    }

    pub(crate) fn check_validity(&self, now: UnixTime) -> Result<(), CertificateError> {
        match UNIX_EPOCH + Duration::from_secs(now.as_secs()) {
            now if now < self.validity.not_before.to_system_time() => Err(CertificateError::NotValidYet),
            now if now > self.expiry() => Err(CertificateError::Expired),
            _ => Ok(()),
        }
    }
}

/// Appends the intermediate certificates that a chain lacks, as Erlang does with its `cacertfile`.
pub(crate) fn complete(chain: &mut Vec<CertificateDer<'static>>, mut candidates: Vec<CertificateDer<'static>>) {
    candidates.retain(|candidate| !chain.contains(candidate));
    while let Some(last) = chain.last().and_then(|last| Fields::of(last)).filter(|last| !last.is_self_issued()) {
        let parsed = candidates.iter().enumerate().filter_map(|(index, der)| Some((index, Fields::of(der)?)));
        let issuers = parsed.filter(|(_, fields)| fields.subject == last.issuer);
        // Clients have the root themselves, and a renewed CA may be listed beside its predecessor.
        let best = issuers.max_by_key(|(_, fields)| (fields.is_self_issued(), fields.expiry()));
        let Some((index, _)) = best.filter(|(_, fields)| !fields.is_self_issued()) else { return };
        chain.push(candidates.swap_remove(index));
    }
}

/// The authorities of a bundle whose expiry concerns a listener: the issuers of its own chain, and the authority that
/// lasts longest, without which no client's authority is valid. Bundles often contain unrelated, expired authorities.
pub(crate) fn in_use<'a>(chain: &[CertificateDer<'_>], bundle: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    let parsed: Vec<_> = bundle.iter().filter_map(|der| Some((der, Fields::of(der)?))).collect();
    let mut used = vec![false; parsed.len()];
    // A renewed authority may be listed beside its predecessor.
    let newest = |subject: Option<&[u8]>| {
        let named = (0..parsed.len()).filter(|index| subject.is_none_or(|name| parsed[*index].1.subject == name));
        named.max_by_key(|index| parsed[*index].1.expiry())
    };
    for certificate in chain.iter().filter_map(|der| Fields::of(der)) {
        let mut next = newest(Some(certificate.issuer));
        while let Some(index) = next.filter(|index| !used[*index]) {
            used[index] = true;
            next = newest(Some(parsed[index].1.issuer));
        }
    }
    if let Some(index) = newest(None) {
        used[index] = true;
    }
    parsed.iter().zip(used).filter(|(_, is_used)| *is_used).map(|((der, _), _)| (*der).clone()).collect()
}

/// Verifies a signature with the contents of a `SubjectPublicKeyInfo`.
fn verifies(
    public_key: &[u8],
    mut algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some(&[kind, key]) = values(public_key).as_deref() else { return false };
    let (Some(kind), Some(key)) = (contents(kind), bits(key)) else { return false };
    algorithms
        .any(|known| *known.public_key_alg_id() == *kind && known.verify_signature(key, message, signature).is_ok())
}

/// Verifies the peer's signature of a TLS 1.2 handshake, for certificates of any version.
///
/// # Errors
/// The signature is invalid, or its algorithm is not supported.
pub(crate) fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(fields) = Fields::of(certificate).filter(|fields| fields.is_v1) else {
        return crypto::verify_tls12_signature(message, certificate, signature, supported);
    };
    let schemes = supported.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
    let algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter().copied());
    match contents(fields.public_key).is_some_and(|key| verifies(key, algorithms, message, signature.signature())) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Verifies the peer's signature of a TLS 1.3 handshake, for certificates of any version.
///
/// # Errors
/// The signature is invalid, or its algorithm is not supported.
pub(crate) fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    match Fields::of(certificate).filter(|fields| fields.is_v1) {
        Some(v1) => crypto::verify_tls13_signature_with_raw_key(message, &v1.public_key.into(), signature, supported),
        None => crypto::verify_tls13_signature(message, certificate, signature, supported),
    }
}
