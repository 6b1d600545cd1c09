//! The HTTP backend, with the requests and responses of `rabbitmq_auth_backend_http`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio_rustls::rustls::crypto::ring;
use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, PrivateKey, TlsConfig, TlsProvider};
use warren_config::auth::{HttpAuthConfig, HttpMethod};

use crate::remote::MAX_REQUESTS;
use crate::request::{Profile, Question, Reply, Request, ResourceKind};

/// The maximum size of a response body, in bytes.
const MAX_RESPONSE: u64 = 4096;

/// A failed request. It names the option instead of the URL, and omits the body, because both may contain secrets.
#[derive(Debug, thiserror::Error)]
#[error("auth-http.{endpoint}-url: {cause}")]
pub(crate) struct Error {
    endpoint: &'static str,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("the option is not set")]
    NoUrl,
    #[error("the URL is invalid or too long")]
    InvalidUrl,
    #[error(transparent)]
    Transport(ureq::Error),
    #[error("the response has status {0}, expected 200 or 201")]
    Status(u16),
    #[error("the response is neither \"allow\" nor \"deny\"")]
    Body,
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

impl From<ureq::Error> for Cause {
    fn from(error: ureq::Error) -> Self {
        match error {
            // These may quote the URL.
            ureq::Error::BadUri(_) | ureq::Error::Http(_) => Self::InvalidUrl,
            other => Self::Transport(other),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Service {
    config: HttpAuthConfig,
    agent: Agent,
    is_stalled: AtomicBool,
}

impl Service {
    pub(crate) fn new(config: &HttpAuthConfig) -> io::Result<Self> {
        // A redirect or a proxy from the environment would send passwords to a host that is not configured.
        let mut agent = Agent::config_builder()
            .max_redirects(0)
            .proxy(None)
            .http_status_as_error(false)
            .max_idle_connections(MAX_REQUESTS)
            .max_idle_connections_per_host(MAX_REQUESTS)
            .timeout_global(Some(config.timeout.get()))
            .timeout_connect(config.connect_timeout.map(|timeout| timeout.get()));
        let urls = [&config.user_url, &config.vhost_url, &config.resource_url, &config.topic_url];
        if urls.into_iter().flatten().any(|url| url.starts_with("https://")) {
            agent = agent.tls_config(tls(config)?);
        }
        Ok(Self { config: config.clone(), agent: agent.build().new_agent(), is_stalled: AtomicBool::new(false) })
    }

    pub(crate) fn checks_topics(&self) -> bool {
        self.config.topic_url.is_some()
    }

    /// Whether the last request timed out.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Relaxed)
    }

    pub(crate) async fn answer(&self, request: &Request) -> Result<Reply, Error> {
        let (endpoint, url) = match request {
            Request::Login { .. } => ("user", &self.config.user_url),
            Request::Check(_, Question { resource, .. }) => match resource {
                None => ("vhost", &self.config.vhost_url),
                Some((_, ResourceKind::Topic(_), _)) if !self.checks_topics() => return Ok(Some(Profile::default())),
                Some((_, ResourceKind::Topic(_), _)) => ("topic", &self.config.topic_url),
                Some(_) => ("resource", &self.config.resource_url),
            },
        };
        let url = url.clone().ok_or(Error { endpoint, cause: Cause::NoUrl })?;
        let agent = self.agent.clone();
        let method = self.config.method;
        let form = form(request);
        let body = warren_tasks::spawn_blocking(move || match send(&agent, method, &url, &form) {
            // The service may have closed an idle connection.
            Err(Cause::Transport(ureq::Error::Io(_))) => send(&agent, method, &url, &form),
            result => result,
        });
        let body = body.await.unwrap_or_else(|error| Err(error.into()));
        self.is_stalled.store(matches!(body, Err(Cause::Transport(ureq::Error::Timeout(_)))), Relaxed);
        body.and_then(|body| parse(&body, matches!(request, Request::Login { .. })))
            .map_err(|cause| Error { endpoint, cause })
    }
}

fn tls(config: &HttpAuthConfig) -> io::Result<TlsConfig> {
    let mut tls = TlsConfig::builder()
        .provider(TlsProvider::Rustls)
        .unversioned_rustls_crypto_provider(Arc::new(ring::default_provider()))
        .disable_verification(!config.verify);
    if config.verify {
        tls = tls.root_certs(warren_tls::https(config.authorities.as_deref())?.root_certs().clone());
    }
    if let (Some(certificate), Some(key)) = (&config.certificate, &config.key) {
        let chain = warren_tls::certificates(certificate)?;
        let chain: Vec<_> = chain.iter().map(|certificate| Certificate::from_der(certificate).to_owned()).collect();
        let invalid = |error: &dyn std::fmt::Display| warren_tls::invalid(format!("{}: {error}", key.display()));
        let pem = std::fs::read(key).map_err(|error| invalid(&error))?;
        let key = PrivateKey::from_pem(&pem).map_err(|error| invalid(&error))?;
        tls = tls.client_cert(Some(ClientCert::new_with_certs(&chain, key)));
    }
    Ok(tls.build())
}

/// The parameters of a request, URL-encoded.
fn form(request: &Request) -> String {
    let mut form = String::new();
    let mut add = |name: &str, value: &[u8]| {
        form.extend([if form.is_empty() { "" } else { "&" }, name, "="]);
        form.extend(form_urlencoded::byte_serialize(value));
    };
    match request {
        Request::Login { name, password } => {
            add("username", name.as_bytes());
            password.iter().for_each(|password| add("password", password.expose()));
        }
        Request::Check(subject, Question { vhost, resource, client_id }) => {
            add("username", subject.name.as_bytes());
            add("vhost", vhost.as_bytes());
            match resource {
                None => add("ip", subject.address.map_or("unknown".to_owned(), |ip| ip.to_string()).as_bytes()),
                Some((verb, kind, name)) => {
                    add("resource", kind.name().as_bytes());
                    add("name", name.as_bytes());
                    add("permission", verb.name().as_bytes());
                }
            }
            add("tags", subject.profile.tags.join(" ").as_bytes());
            if let Some((_, ResourceKind::Topic(key), _)) = resource {
                add("routing_key", key.as_bytes());
                add("variable_map.username", subject.name.as_bytes());
                add("variable_map.vhost", vhost.as_bytes());
                client_id.iter().for_each(|id| add("variable_map.client_id", id.as_bytes()));
            }
        }
    }
    form
}

/// Sends a request and returns the response's body. Blocks the thread.
fn send(agent: &Agent, method: HttpMethod, url: &str, form: &str) -> Result<String, Cause> {
    let mut response = match method {
        HttpMethod::Get => agent.get(format!("{url}{}{form}", if url.contains('?') { '&' } else { '?' })).call(),
        HttpMethod::Post => agent.post(url).content_type("application/x-www-form-urlencoded").send(form),
    }?;
    match response.status().as_u16() {
        200 | 201 => Ok(response.body_mut().with_config().limit(MAX_RESPONSE).read_to_string()?),
        status => Err(Cause::Status(status)),
    }
}

/// `allow`, with tags for a login, or `deny` with an optional reason. As in RabbitMQ, case is ignored.
fn parse(body: &str, is_login: bool) -> Result<Reply, Cause> {
    let body = body.to_lowercase();
    let mut words = body.split_whitespace().map(str::to_owned);
    match (words.next().as_deref(), words.collect::<Vec<_>>()) {
        (Some("allow"), tags) if is_login || tags.is_empty() => Ok(Some(Profile { tags, dn: None })),
        (Some("deny"), _) => Ok(None),
        _ => Err(Cause::Body),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_word_allow_allows() {
        let tags = |body, is_login| parse(body, is_login).ok().map(|reply| reply.map(|profile| profile.tags.join(",")));
        assert_eq!(tags("Allow management  monitoring\n", true), Some(Some("management,monitoring".to_owned())));
        assert_eq!(tags(" allow\r\n", false), Some(Some(String::new())));
        assert_eq!((tags("deny", true), tags("deny not allow", false)), (Some(None), Some(None)));
        for invalid in ["", "allowed", "<html>allow", "not allow", "allow nobody"] {
            assert_eq!(tags(invalid, false), None, "{invalid}");
        }
    }
}
