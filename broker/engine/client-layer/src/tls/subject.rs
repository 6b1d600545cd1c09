//! Finds the user that a client's certificate identifies, like RabbitMQ's
//! `rabbitmq_auth_mechanism_ssl`.

use warren_config::LoginFrom;
use x509_cert::Certificate;
use x509_cert::der::asn1::{Ia5StringRef, PrintableStringRef, TeletexStringRef, Utf8StringRef};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Any, Decode, Tag, Tagged};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// The user's name; `None` if the certificate has no name of the configured kind. `index` selects among alternative
/// names of that kind.
pub(super) fn user(certificate: &[u8], from: LoginFrom, index: usize) -> Option<String> {
    let certificate = Certificate::from_der(certificate).ok()?.tbs_certificate;
    let subject = &certificate.subject;
    match from {
        LoginFrom::SanDns | LoginFrom::SanEmail | LoginFrom::SanUri => {
            let (_, SubjectAltName(names)) = certificate.get().ok()??;
            let mut names = names.into_iter().filter_map(|name| match (from, name) {
                (LoginFrom::SanDns, GeneralName::DnsName(name))
                | (LoginFrom::SanEmail, GeneralName::Rfc822Name(name))
                | (LoginFrom::SanUri, GeneralName::UniformResourceIdentifier(name)) => Some(name.to_string()),
                _ => None,
            });
            names.nth(index).filter(|name| !name.is_empty())
        }
        // As in RFC 4514, the most specific part comes first.
        LoginFrom::DistinguishedName => Some(subject.to_string()).filter(|name| !name.is_empty()),
        LoginFrom::CommonName => {
            let attributes = subject.0.iter().flat_map(|part| part.0.iter());
            let names: Vec<_> = attributes.filter(|attribute| attribute.oid == COMMON_NAME).collect();
            // Like RabbitMQ, join several names.
            let texts: Option<Vec<String>> = names.iter().map(|name| text(&name.value)).collect();
            texts.map(|texts| texts.join(",")).filter(|name| !name.is_empty())
        }
    }
}

fn text(value: &Any) -> Option<String> {
    match value.tag() {
        Tag::Utf8String => value.decode_as::<Utf8StringRef<'_>>().ok().map(|text| text.as_str().to_owned()),
        Tag::PrintableString => value.decode_as::<PrintableStringRef<'_>>().ok().map(|text| text.as_str().to_owned()),
        Tag::Ia5String => value.decode_as::<Ia5StringRef<'_>>().ok().map(|text| text.as_str().to_owned()),
        Tag::TeletexString => value.decode_as::<TeletexStringRef<'_>>().ok().map(|text| text.as_str().to_owned()),
        _ => None,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, SanType};

    use super::*;

    #[test]
    fn alternative_names_are_selected_by_type_and_index() {
        let mut parameters = CertificateParams::new(["a.example".to_owned(), "b.example".to_owned()]).unwrap();
        parameters.subject_alt_names.insert(0, SanType::URI("spiffe://example/shop".try_into().unwrap()));
        let certificate = parameters.self_signed(&KeyPair::generate().unwrap()).unwrap();
        for (from, index, expected) in [
            (LoginFrom::SanDns, 0, Some("a.example")),
            (LoginFrom::SanDns, 1, Some("b.example")),
            (LoginFrom::SanDns, 2, None),
            (LoginFrom::SanUri, 0, Some("spiffe://example/shop")),
            (LoginFrom::SanEmail, 0, None),
        ] {
            assert_eq!(user(certificate.der(), from, index).as_deref(), expected, "{from:?} {index}");
        }
    }
}
