//! The listener options of the protocols whose metadata directs clients to nodes: Kafka's and the stream protocol.

use std::net::SocketAddr;

/// The listeners for the clients of one network. Each pair is without TLS and with TLS.
#[derive(Clone, Copy, Default)]
pub(crate) struct Endpoints<'a> {
    pub(crate) addresses: [Option<SocketAddr>; 2],
    /// The hosts that clients are directed to. The first is the default of the second.
    pub(crate) hosts: [Option<&'a String>; 2],
    /// The ports that clients are directed to.
    pub(crate) ports: [Option<u16>; 2],
    /// Whether the clients are in another network, and know the nodes by other addresses.
    pub(crate) is_external: bool,
}

impl Endpoints<'_> {
    /// Whether there is any listener.
    pub(crate) fn listens(&self) -> bool {
        self.addresses.iter().any(Option::is_some)
    }
}

/// Defines a section with the options of these listeners before its own, like
/// [`with_tls_options`](crate::tls::with_tls_options).
macro_rules! with_advertised_listeners {
    ($(#[$attribute:meta])* pub struct $name:ident { $($own:tt)* } defaults { $($field:ident: $value:expr,)* }) => {
        $(#[$attribute])*
        pub struct $name {
            /// The address for clients without TLS.
            #[serde(deserialize_with = "crate::address::read_if_any")]
            pub listen: Option<std::net::SocketAddr>,
            /// The address for clients with TLS, which uses the certificate of `[tls]`.
            #[serde(deserialize_with = "crate::address::read_if_any")]
            pub tls_listen: Option<std::net::SocketAddr>,
            /// The host that metadata names for this node.
            pub advertised_host: Option<String>,
            /// The port that metadata names for `listen`.
            pub advertised_port: Option<u16>,
            /// The host that metadata names to clients with TLS, if it differs from `advertised_host`.
            pub advertised_tls_host: Option<String>,
            /// The port that metadata names for `tls_listen`.
            pub advertised_tls_port: Option<u16>,
            /// The address for clients without TLS in another network, which are directed to `external_host`.
            #[serde(deserialize_with = "crate::address::read_if_any")]
            pub external_listen: Option<std::net::SocketAddr>,
            /// The address for clients with TLS in that network.
            #[serde(deserialize_with = "crate::address::read_if_any")]
            pub external_tls_listen: Option<std::net::SocketAddr>,
            /// The host that metadata names to the clients of both external listeners.
            pub external_host: Option<String>,
            /// The port that metadata names for `external_listen`.
            pub external_port: Option<u16>,
            /// The port that metadata names for `external_tls_listen`.
            pub external_tls_port: Option<u16>,
            $($own)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self {
                    listen: None,
                    tls_listen: None,
                    advertised_host: None,
                    advertised_port: None,
                    advertised_tls_host: None,
                    advertised_tls_port: None,
                    external_listen: None,
                    external_tls_listen: None,
                    external_host: None,
                    external_port: None,
                    external_tls_port: None,
                    $($field: $value,)*
                }
            }
        }

        impl $name {
            /// The listeners for the nodes' own network, and the external ones.
            pub(crate) fn endpoints(&self) -> [$crate::advertised::Endpoints<'_>; 2] {
                let internal = $crate::advertised::Endpoints {
                    addresses: [self.listen, self.tls_listen],
                    hosts: [self.advertised_host.as_ref(), self.advertised_tls_host.as_ref()],
                    ports: [self.advertised_port, self.advertised_tls_port],
                    is_external: false,
                };
                let external = $crate::advertised::Endpoints {
                    addresses: [self.external_listen, self.external_tls_listen],
                    hosts: [self.external_host.as_ref(), None],
                    ports: [self.external_port, self.external_tls_port],
                    is_external: true,
                };
                [internal, external]
            }
        }
    };
}
pub(crate) use with_advertised_listeners;
