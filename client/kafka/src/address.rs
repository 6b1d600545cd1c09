//! `kafka://user:password@host:port,host:port/vhost?mechanism=SCRAM-SHA-512`; `kafkas://` is the same over TLS.

use std::fmt;
use std::str::FromStr;

use warren_amqp_client::{Uri, UriError};

const DEFAULT_PORT: u16 = 9092;
/// The parameters that `kafkas://` shares with `amqps://`.
const TLS_PARAMETERS: [&str; 6] = ["cacertfile", "certfile", "keyfile", "password", "verify", "server_name_indication"];

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mechanism {
    /// `PLAIN`.
    #[default]
    Plain,
    /// `SCRAM-SHA-256`.
    ScramSha256,
    /// `SCRAM-SHA-512`.
    ScramSha512,
}

impl Mechanism {
    /// The SASL name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
        }
    }
}

/// A cluster's bootstrap brokers, and the settings for logging in. It is displayed without credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Each as `host:port`.
    pub bootstrap: Vec<String>,
    /// The credentials, Warren's virtual host and the TLS options. Without a user name, SASL is not used.
    pub login: Uri,
    /// The mechanism for the user name and password.
    pub mechanism: Mechanism,
}

/// Why a text is not an [`Address`]. It never quotes the credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// It has another form.
    #[error("expected kafka://user:password@host:port, or kafkas:// for TLS, with special characters percent-encoded")]
    Form,
    /// A parameter of the query is wrong: its name, and the reason.
    #[error("invalid parameter '{0}': {1}")]
    Parameter(String, &'static str),
}

impl Address {
    /// Whether the text has one of the schemes of an address.
    #[must_use]
    pub fn has_scheme(text: &str) -> bool {
        text.starts_with("kafka://") || text.starts_with("kafkas://")
    }

    /// The user name for SASL, which selects a virtual host of Warren by a prefix.
    pub(crate) fn user(&self) -> String {
        let Uri { username, vhost, .. } = &self.login;
        if vhost.is_empty() { username.clone() } else { format!("{vhost}:{username}") }
    }
}

impl From<Uri> for Address {
    /// The broker, virtual host and credentials of a URI, with the mechanism `PLAIN`.
    fn from(login: Uri) -> Self {
        Self { bootstrap: vec![login.authority.clone()], login, mechanism: Mechanism::Plain }
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (scheme, rest) = text.split_once("://").filter(|_| Self::has_scheme(text)).ok_or(AddressError::Form)?;
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (location, path) = location.split_at(location.find('/').unwrap_or(location.len()));
        let (user, hosts) = location.rsplit_once('@').unwrap_or(("", location));
        let bootstrap = hosts.split(',').map(with_port).collect::<Option<Vec<_>>>().ok_or(AddressError::Form)?;
        if text.contains('#') || path.contains('@') || (user.is_empty() && path.len() > 1) {
            return Err(AddressError::Form);
        }
        let is_tls = scheme == "kafkas";
        let mut mechanism = Mechanism::Plain;
        let mut tls_query = Vec::new();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').ok_or(AddressError::Form)?;
            let invalid = |reason| AddressError::Parameter(name.to_owned(), reason);
            match name {
                "mechanism" if user.is_empty() => return Err(invalid("it needs a user and a password")),
                "mechanism" => {
                    let mut all = [Mechanism::Plain, Mechanism::ScramSha256, Mechanism::ScramSha512].into_iter();
                    let found = all.find(|mechanism| mechanism.name().eq_ignore_ascii_case(value));
                    mechanism = found.ok_or_else(|| invalid("expected PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512"))?;
                }
                _ if !TLS_PARAMETERS.contains(&name) => return Err(invalid("unknown parameter")),
                _ if !is_tls => return Err(invalid("it needs kafkas://")),
                _ => tls_query.push(parameter),
            }
        }
        let scheme = if is_tls { "amqps" } else { "amqp" };
        let path = if path == "/" { "" } else { path };
        let login = Uri::read(&format!("{scheme}://{user}@{}{path}?{}", bootstrap[0], tls_query.join("&")), "");
        let login = login.map_err(|error| match error {
            UriError::Form => AddressError::Form,
            UriError::Parameter { name, what } => AddressError::Parameter(name, what),
        })?;
        Ok(Self { bootstrap, login, mechanism })
    }
}

/// `host:port` for a host with or without a port; `None` if either is invalid.
fn with_port(host: &str) -> Option<String> {
    match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
        Some((name, port)) => (!name.is_empty() && port.parse::<u16>().is_ok()).then(|| host.to_owned()),
        None => (!host.is_empty()).then(|| format!("{host}:{DEFAULT_PORT}")),
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.login.tls.is_some() { "kafkas" } else { "kafka" }, self.bootstrap.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_brokers_credentials_and_options() {
        let text = "kafkas://app:p%40ss@a,[::1],b:1/shop?mechanism=scram-sha-512&cacertfile=ca.pem";
        let address: Address = text.parse().unwrap();
        assert_eq!(address.to_string(), "kafkas://a:9092,[::1]:9092,b:1");
        assert_eq!((&*address.user(), &*address.login.password), ("shop:app", "p@ss"));
        assert_eq!(address.mechanism, Mechanism::ScramSha512);
        assert_eq!(address.login.tls.unwrap().authorities, Some("ca.pem".into()));
        assert_eq!("kafka://a/".parse::<Address>().unwrap().user(), "");
        assert_eq!("kafka://app:x@a".parse::<Address>().unwrap().user(), "app");
    }

    #[test]
    fn options_without_effect_and_malformed_addresses_are_refused() {
        let queries = ["kafka://a?mechanism=PLAIN", "kafka://u:p@a?mechanism=GSSAPI", "kafka://a?verify=verify_none"];
        let forms = ["amqp://a", "kafka://", "kafka://a,", "kafka://a:x", "kafka://u:1/x@a", "kafkas://a?heartbeat=1"];
        for text in queries.into_iter().chain(forms) {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
