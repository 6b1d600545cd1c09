//! The options of TLS listeners.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::{HttpConfig, address};

/// The supported cipher suites, each with its IANA name and its OpenSSL name.
pub const CIPHER_SUITES: [(&str, &str); 9] = [
    ("TLS_AES_256_GCM_SHA384", "TLS_AES_256_GCM_SHA384"),
    ("TLS_AES_128_GCM_SHA256", "TLS_AES_128_GCM_SHA256"),
    ("TLS_CHACHA20_POLY1305_SHA256", "TLS_CHACHA20_POLY1305_SHA256"),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "ECDHE-ECDSA-AES256-GCM-SHA384"),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "ECDHE-ECDSA-AES128-GCM-SHA256"),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", "ECDHE-ECDSA-CHACHA20-POLY1305"),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "ECDHE-RSA-AES256-GCM-SHA384"),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "ECDHE-RSA-AES128-GCM-SHA256"),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "ECDHE-RSA-CHACHA20-POLY1305"),
];

/// Defines a section with the options of a TLS listener after its own, whose values `defaults` lists. `#[serde(flatten)]`
/// cannot do this: it would accept unknown keys and lose the locations of errors.
macro_rules! with_tls_options {
    ($(#[$attribute:meta])* pub struct $name:ident { $($own:tt)* } defaults { $($field:ident: $value:expr,)* }) => {
        $(#[$attribute])*
        pub struct $name {
            $($own)*
            /// The node's certificate, followed by its intermediate certificates, as PEM.
            pub certificate: Option<std::path::PathBuf>,
            /// The certificate's private key, as PEM.
            pub key: Option<std::path::PathBuf>,
            /// The password of an encrypted key.
            pub key_password: Option<$crate::Secret>,
            /// A file with that password, which takes precedence.
            pub key_password_file: Option<std::path::PathBuf>,
            /// The enabled protocol versions.
            pub versions: Vec<$crate::TlsVersion>,
            /// The IANA names of the enabled cipher suites, in order of preference; empty = all.
            pub ciphers: Vec<String>,
            /// Whether the node's order of cipher suites wins over the client's.
            pub honor_cipher_order: bool,
            /// The CA certificates that verify client certificates, as PEM.
            pub authorities: Option<std::path::PathBuf>,
            /// Whether clients have to present a certificate.
            pub client_certificates: $crate::ClientCertificates,
            /// The maximum number of intermediate certificates in a client's chain; absent = the library's limit.
            pub depth: Option<u8>,
        }

        impl Default for $name {
            fn default() -> Self {
                Self {
                    $($field: $value,)*
                    certificate: None,
                    key: None,
                    key_password: None,
                    key_password_file: None,
                    versions: $crate::TlsVersion::ALL.to_vec(),
                    ciphers: Vec::new(),
                    honor_cipher_order: false,
                    authorities: None,
                    client_certificates: $crate::ClientCertificates::Ignored,
                    depth: None,
                }
            }
        }
    };
}
pub(crate) use with_tls_options;

with_tls_options! {
    /// `[tls]`
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
    pub struct TlsConfig {
        /// Where clients connect with TLS; absent = nowhere.
        #[serde(deserialize_with = "address::read_if_any")]
        pub listen: Option<SocketAddr>,
        /// Further addresses for clients with TLS.
        #[serde(deserialize_with = "address::read_all")]
        pub also_listen: Vec<SocketAddr>,
        /// Which part of a client's certificate is the user name of an EXTERNAL login.
        pub login_from: LoginFrom,
        /// Which of the subject alternative names of that type is the user name, from 0.
        pub login_index: usize,
    }
    defaults {
        listen: None,
        also_listen: Vec::new(),
        login_from: LoginFrom::default(),
        login_index: 0,
    }
}

with_tls_options! {
    /// `[metrics]`
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
    pub struct MetricsConfig {
        /// An address that serves only the metrics, and where other machines must use TLS.
        #[serde(deserialize_with = "address::read_if_any")]
        pub tls_listen: Option<SocketAddr>,
    }
    defaults {
        tls_listen: None,
    }
}

/// Gives sections with `tls_listen` and the options of [`with_tls_options`] a conversion to [`TlsConfig`].
macro_rules! as_tls {
    ($($name:ident),*) => {$(
        impl $name {
            /// The section's TLS options, in the form of `[tls]`.
            #[must_use]
            pub fn tls(&self) -> TlsConfig {
                TlsConfig {
                    listen: self.tls_listen,
                    certificate: self.certificate.clone(),
                    key: self.key.clone(),
                    key_password: self.key_password.clone(),
                    key_password_file: self.key_password_file.clone(),
                    versions: self.versions.clone(),
                    ciphers: self.ciphers.clone(),
                    honor_cipher_order: self.honor_cipher_order,
                    authorities: self.authorities.clone(),
                    client_certificates: self.client_certificates,
                    depth: self.depth,
                    ..TlsConfig::default()
                }
            }
        }
    )*};
}
as_tls!(HttpConfig, MetricsConfig);

/// A version of the TLS protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TlsVersion {
    /// TLS 1.2.
    #[serde(rename = "tlsv1.2")]
    Tls12,
    /// TLS 1.3.
    #[serde(rename = "tlsv1.3")]
    Tls13,
}

impl TlsVersion {
    /// All supported versions.
    pub const ALL: [Self; 2] = [Self::Tls12, Self::Tls13];
}

/// Which certificates clients have to present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientCertificates {
    /// None.
    #[default]
    Ignored,
    /// A valid one, or none.
    Optional,
    /// A valid one.
    Required,
}

/// Which part of a certificate is a user's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoginFrom {
    /// The subject's common names.
    CommonName,
    /// The whole subject, by RFC 4514.
    #[default]
    DistinguishedName,
    /// A DNS name among the subject alternative names.
    SanDns,
    /// An email address among them.
    SanEmail,
    /// A URI among them, such as a SPIFFE ID.
    SanUri,
}
