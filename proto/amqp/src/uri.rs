//! `amqp://user:password@host:port/vhost?heartbeat=10`, as RabbitMQ's clients
//! read it; `amqps://` is the same over TLS.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use percent_encoding::{percent_decode_str, percent_encode_byte};

/// A broker's address, and the credentials and options for a connection.
#[derive(Clone, PartialEq, Eq)]
pub struct Uri {
    /// The broker's name or address, and port. Empty for the broker that reads the URI, which
    /// only its own links can use.
    pub authority: String,
    /// The user. Empty in the URI of a link to its own broker.
    pub username: String,
    /// The user's password.
    pub password: String,
    /// The virtual host.
    pub vhost: String,
    /// How TLS is used; `None` without TLS.
    pub tls: Option<TlsOptions>,
    /// Seconds between heartbeats, if the URI sets them; 0 means none.
    pub heartbeat: Option<u16>,
    /// The login mechanisms to use, in order of preference. If empty, the password is used.
    pub mechanisms: Vec<Mechanism>,
}

/// A login mechanism (`auth_mechanism`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// User and password.
    Plain,
    /// User and password, in a field table.
    AmqPlain,
    /// The client certificate of the TLS connection.
    External,
}

impl Mechanism {
    /// The name by which brokers offer it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::AmqPlain => "AMQPLAIN",
            Self::External => "EXTERNAL",
        }
    }
}

/// TLS options in the query of an `amqps://` URI, with RabbitMQ's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsOptions {
    /// `cacertfile`: the trusted authorities; `None` means those of the system.
    pub authorities: Option<PathBuf>,
    /// `certfile` and `keyfile`: the client's certificate and key. Without `keyfile`, both are in one file.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// `password`: the password of an encrypted key.
    pub key_password: Option<KeyPassword>,
    /// `verify=verify_none` accepts any certificate. Unlike with RabbitMQ's client, certificates
    /// are checked by default.
    pub verify: bool,
    /// `server_name_indication`.
    pub server_name: ServerName,
}

/// The password of a private key, which `Debug` does not show.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyPassword(pub String);

impl fmt::Debug for KeyPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// The name that the server's certificate must have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ServerName {
    /// The host of the URI.
    #[default]
    Host,
    /// Another name.
    Is(String),
    /// `disable`: any name, if the certificate is trusted; and none is sent to the server.
    Any,
}

/// The default port of `amqp://`.
const PORT: u16 = 5672;
/// The default port of `amqps://`.
const TLS_PORT: u16 = 5671;

/// The text is not an AMQP URI, or has options that are not supported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UriError {
    /// It does not have the form of an AMQP URI.
    #[error("invalid AMQP URI, expected amqp://user:password@host:port/vhost")]
    Form,
    /// A parameter of the query is wrong.
    #[error("invalid AMQP URI: {name}: {what}")]
    Parameter {
        /// The parameter.
        name: String,
        /// The reason.
        what: &'static str,
    },
}

impl Uri {
    /// The default virtual host of a broker, as the user `guest`.
    #[must_use]
    pub fn guest(authority: &str) -> Self {
        let guest = || "guest".to_owned();
        Self {
            authority: authority.to_owned(),
            username: guest(),
            password: guest(),
            vhost: "/".to_owned(),
            tls: None,
            heartbeat: None,
            mechanisms: Vec::new(),
        }
    }

    /// A virtual host of the broker that reads the URI, for its own links.
    #[must_use]
    pub fn local(vhost: &str) -> Self {
        let nobody = String::new;
        Self {
            authority: nobody(),
            username: nobody(),
            password: nobody(),
            vhost: vhost.to_owned(),
            tls: None,
            heartbeat: None,
            mechanisms: Vec::new(),
        }
    }

    /// Whether the URI names no host, and so means the broker that reads it.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.authority.is_empty()
    }

    /// The host without its port.
    #[must_use]
    pub fn host(&self) -> &str {
        let host = self.authority.rsplit_once(':').map_or(self.authority.as_str(), |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

impl FromStr for Uri {
    type Err = UriError;

    fn from_str(text: &str) -> Result<Self, UriError> {
        match unknown_parameters(text).into_iter().next() {
            Some(name) => Err(UriError::Parameter { name, what: "unknown parameter" }),
            None => Self::read(text, "/"),
        }
    }
}

impl Uri {
    /// Reads a URI as RabbitMQ reads those of links: unlike [`FromStr`], it ignores [`unknown_parameters`]. A URI
    /// without a path means the virtual host `without_path`.
    ///
    /// # Errors
    /// See [`UriError`].
    pub fn read(text: &str, without_path: &str) -> Result<Self, UriError> {
        let (rest, is_tls) = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("amqp") => (rest, false),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("amqps") => (rest, true),
            _ => return Err(UriError::Form),
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let rest = before_fragment(rest);
        let query = before_fragment(query);
        let (rest, vhost) = match rest.split_once('/') {
            // Strictly, a slash alone names the virtual host with an empty name, but nobody means
            // that.
            Some((rest, "")) => (rest, "/".to_owned()),
            Some((rest, vhost)) => (rest, decode(vhost)?),
            None => (rest, without_path.to_owned()),
        };
        let unnamed = if rest.is_empty() { ":" } else { "guest:guest" };
        let (user, authority) = rest.rsplit_once('@').unwrap_or((unnamed, rest));
        let (username, password) = user.split_once(':').unwrap_or((user, ""));
        let host = authority.rsplit_once(']').map_or(authority, |(_, port)| port);
        let authority = match (authority.is_empty(), host.contains(':'), is_tls) {
            (true, _, _) | (_, true, _) => authority.to_owned(),
            (_, _, true) => format!("{authority}:{TLS_PORT}"),
            (_, _, false) => format!("{authority}:{PORT}"),
        };
        if authority.starts_with(':') || authority.ends_with(':') || (authority.is_empty() && is_tls) {
            return Err(UriError::Form);
        }
        let options = Options::read(query)?;
        Ok(Self {
            authority,
            username: decode(username)?,
            password: decode(password)?,
            vhost,
            heartbeat: options.heartbeat,
            mechanisms: options.mechanisms(is_tls)?,
            tls: is_tls.then(|| options.tls()),
        })
    }
}

/// The names of the query parameters that have no meaning in Warren or RabbitMQ, or no value.
#[must_use]
pub fn unknown_parameters(uri: &str) -> Vec<String> {
    let query = uri.split_once('?').map_or("", |(_, query)| before_fragment(query));
    Options::read(query).map(|options| options.unknown).unwrap_or_default()
}

/// The parameters of a query, with the names that RabbitMQ's clients know.
#[derive(Default)]
struct Options {
    heartbeat: Option<u16>,
    mechanisms: Vec<Mechanism>,
    authorities: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    key_password: Option<KeyPassword>,
    verify_none: bool,
    server_name: ServerName,
    unknown: Vec<String>,
}

impl Options {
    fn read(query: &str) -> Result<Self, UriError> {
        let mut options = Self::default();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            if name == parameter {
                options.unknown.push(name.to_owned());
                continue;
            }
            let value = decode(value)?;
            options.set(name, value).map_err(|what| UriError::Parameter { name: name.to_owned(), what })?;
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), &'static str> {
        match name {
            "heartbeat" => {
                let seconds: u64 = value.parse().map_err(|_| "expected a number of seconds")?;
                self.heartbeat = Some(u16::try_from(seconds).unwrap_or(u16::MAX));
            }
            "auth_mechanism" => {
                self.mechanisms.push(match value.to_ascii_lowercase().trim_start_matches("amqp_auth_mechanisms:") {
                    "plain" => Mechanism::Plain,
                    "amqplain" => Mechanism::AmqPlain,
                    "external" => Mechanism::External,
                    _ => return Err("expected plain, amqplain or external"),
                })
            }
            "cacertfile" => self.authorities = Some(value.into()),
            "certfile" => self.certificate = Some(value.into()),
            "keyfile" => self.key = Some(value.into()),
            "verify" => {
                self.verify_none = match value.as_str() {
                    "verify_none" => true,
                    "verify_peer" => false,
                    _ => return Err("expected verify_peer or verify_none"),
                }
            }
            "server_name_indication" if value == "disable" => self.server_name = ServerName::Any,
            "server_name_indication" => self.server_name = ServerName::Is(value),
            "customize_hostname_check" if value == "https" => {}
            "password" => self.key_password = Some(KeyPassword(value)),
            // These are not needed: links use one channel, and frames and certificate chains of
            // the usual size. `depth` is a server's option anyway.
            "channel_max" | "frame_max" | "connection_timeout" | "depth" => {
                value.parse::<u64>().map_err(|_| "expected a number")?;
            }
            "fail_if_no_peer_cert" => drop(value.parse::<bool>().map_err(|_| "expected true or false")?),
            _ => self.unknown.push(name.to_owned()),
        }
        Ok(())
    }

    /// The login mechanisms to use.
    fn mechanisms(&self, is_tls: bool) -> Result<Vec<Mechanism>, UriError> {
        if self.mechanisms.contains(&Mechanism::External) && !(is_tls && self.certificate.is_some()) {
            let what = "external requires amqps:// with certfile";
            return Err(UriError::Parameter { name: "auth_mechanism".to_owned(), what });
        }
        Ok(self.mechanisms.clone())
    }

    fn tls(self) -> TlsOptions {
        TlsOptions {
            authorities: self.authorities,
            identity: self.certificate.map(|certificate| (certificate.clone(), self.key.unwrap_or(certificate))),
            key_password: self.key_password,
            verify: !self.verify_none,
            server_name: self.server_name,
        }
    }
}

fn before_fragment(text: &str) -> &str {
    text.split('#').next().unwrap_or_default()
}

/// Decodes percent-encoding. Returns `None` for a malformed escape or invalid UTF-8.
#[must_use]
pub fn percent_decode(text: &str) -> Option<String> {
    // The library would pass a malformed escape through unchanged.
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    if !text.split('%').skip(1).all(is_escape) {
        return None;
    }
    percent_decode_str(text).decode_utf8().ok().map(String::from)
}

fn decode(text: &str) -> Result<String, UriError> {
    percent_decode(text).ok_or(UriError::Form)
}

/// Percent-encodes the delimiters of a URI. Unlike with `utf8_percent_encode`, non-ASCII characters
/// stay as they are: formatted URIs are stored, and compared with those of earlier runs.
struct Encoded<'a>(&'a str);

impl fmt::Display for Encoded<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.chars() {
            match character {
                '%' | '/' | '?' | '#' | '@' | ':' | ' ' => f.write_str(percent_encode_byte(character as u8))?,
                _ => write!(f, "{character}")?,
            }
        }
        Ok(())
    }
}

impl fmt::Display for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls.is_some() { "amqps" } else { "amqp" };
        let at = if self.username.is_empty() { "" } else { "@" };
        write!(f, "{scheme}://{}{at}{}/", Encoded(&self.username), self.authority)?;
        if self.vhost == "/" { Ok(()) } else { write!(f, "{}", Encoded(&self.vhost)) }
    }
}

impl fmt::Debug for Uri {
    // Leaves out the password, which must not get into logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn uris_are_read_with_their_defaults() {
        let uri: Uri = "amqp://me:s%40fe@host:5673/a%2Fb?heartbeat=7&frame_max=9000".parse().unwrap();
        assert_eq!((uri.authority.as_str(), uri.username.as_str(), uri.password.as_str()), ("host:5673", "me", "s@fe"));
        assert_eq!((uri.vhost.as_str(), uri.heartbeat), ("a/b", Some(7)));
        assert_eq!("amqp://host".parse::<Uri>().unwrap(), Uri::guest("host:5672"));
        assert_eq!("amqp://host:1/".parse::<Uri>().unwrap(), Uri::guest("host:1"));
        assert_eq!("amqp://[::1]/%2F".parse::<Uri>().unwrap(), Uri::guest("[::1]:5672"));
        assert_eq!("amqp://[::1]".parse::<Uri>().unwrap().host(), "::1");
    }

    #[test]
    fn a_uri_without_a_host_names_the_local_broker() {
        let uri: Uri = "amqp://".parse().unwrap();
        assert!(uri.is_local() && uri.username.is_empty() && uri.vhost == "/");
        let uri: Uri = "amqp:///shop".parse().unwrap();
        assert!(uri.is_local());
        assert_eq!((uri.vhost.as_str(), uri.to_string().as_str()), ("shop", "amqp:///shop"));
        assert!(!"amqp://host".parse::<Uri>().unwrap().is_local());
    }

    #[test]
    fn tls_verifies_certificates_by_default() {
        let uri: Uri = "amqps://host".parse().unwrap();
        assert_eq!(uri.authority, "host:5671");
        assert!(uri.tls.unwrap().verify);
        let text = "amqps://host/v?cacertfile=%2Fca.pem&certfile=/c.pem&keyfile=/k.pem&verify=verify_none";
        let tls = text.parse::<Uri>().unwrap().tls.unwrap();
        assert_eq!(tls.authorities, Some("/ca.pem".into()));
        assert_eq!(tls.identity, Some(("/c.pem".into(), "/k.pem".into())));
        assert!(!tls.verify);
    }

    #[test]
    fn malformed_uris_are_rejected() {
        for text in ["", "http://host", "amqp://a%zz@host", "amqp://:5672", "amqp://host:", "amqps://"] {
            assert_eq!(text.parse::<Uri>(), Err(UriError::Form), "{text}");
        }
    }

    #[test]
    fn the_error_names_an_invalid_parameter() {
        for (query, name) in [
            ("heartbeat=x", "heartbeat"),
            ("auth_mechanism=crdemo", "auth_mechanism"),
            ("auth_mechanism=external", "auth_mechanism"),
            ("verify=maybe", "verify"),
            ("colour=blue", "colour"),
        ] {
            let message = format!("amqps://host?{query}").parse::<Uri>().unwrap_err().to_string();
            assert!(message.contains(&format!(": {name}: ")) && !message.contains("secret"), "{message}");
        }
    }

    #[test]
    fn links_accept_what_rabbitmq_accepts() {
        let text = "AMQPS://host?certfile=/both.pem&password=s%26&auth_mechanism=PLAIN&heartbeat=70000&locale=en&flag";
        let uri = Uri::read(text, "/").unwrap();
        assert_eq!((uri.heartbeat, uri.mechanisms), (Some(u16::MAX), vec![Mechanism::Plain]));
        let tls = uri.tls.unwrap();
        assert!(!format!("{tls:?}").contains("s&"));
        assert_eq!(tls.identity, Some(("/both.pem".into(), "/both.pem".into())));
        assert_eq!(tls.key_password, Some(KeyPassword("s&".to_owned())));
        assert_eq!(unknown_parameters(text), ["locale", "flag"]);
    }

    #[test]
    fn a_certificate_login_has_no_default_user() {
        let text = "amqps://host?certfile=/c.pem&keyfile=/k.pem&auth_mechanism=external&auth_mechanism=plain";
        let uri: Uri = text.parse().unwrap();
        assert_eq!(uri.mechanisms, [Mechanism::External, Mechanism::Plain]);
        assert!("amqp://host".parse::<Uri>().unwrap().mechanisms.is_empty());
    }

    #[test]
    fn the_server_name_defaults_to_the_host() {
        for (query, name) in [
            ("", ServerName::Host),
            ("?server_name_indication=b", ServerName::Is("b".to_owned())),
            ("?server_name_indication=disable", ServerName::Any),
        ] {
            assert_eq!(format!("amqps://host{query}").parse::<Uri>().unwrap().tls.unwrap().server_name, name);
        }
    }

    #[test]
    fn the_default_virtual_host_applies_only_without_a_path() {
        let vhost = |text| Uri::read(text, "shop").unwrap().vhost;
        assert_eq!((vhost("amqp://host").as_str(), vhost("amqp://").as_str()), ("shop", "shop"));
        assert_eq!((vhost("amqp://host/").as_str(), vhost("amqp://host/%2F").as_str()), ("/", "/"));
    }

    #[test]
    fn a_displayed_uri_round_trips() {
        for vhost in ["/", "a/b", "50% off?", "#1"] {
            let uri = Uri { vhost: vhost.to_owned(), ..Uri::local("/") };
            assert_eq!(uri.to_string().parse::<Uri>(), Ok(uri));
        }
    }

    #[test]
    fn passwords_are_not_shown() {
        let uri: Uri = "amqp://me:secret@host/v".parse().unwrap();
        assert_eq!(format!("{uri} {uri:?}"), "amqp://me@host:5672/v amqp://me@host:5672/v");
    }
}
