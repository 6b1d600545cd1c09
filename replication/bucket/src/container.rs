//! Temporary credentials from a container platform's endpoint.
//!
//! `object_store` supports only some combinations of the variables, and uses the instance's role for all others.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use chrono::DateTime;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::Uri;
use hyper::header::AUTHORIZATION;
use object_store::aws::AwsCredential;
use object_store::client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody};
use object_store::{ClientOptions, CredentialProvider};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use warren_tls::invalid;

use crate::credentials::is_header_value;
use crate::http::{Connector, store_error};

/// The origin that `AWS_CONTAINER_CREDENTIALS_RELATIVE_URI` refers to.
const ECS_AGENT: &str = "http://169.254.170.2";
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long before their expiry credentials are renewed.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// The minimum time between two attempts to renew credentials that are still valid.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

pub(crate) struct Container {
    endpoint: Uri,
    token: Option<Token>,
    client: HttpClient,
    cached: Mutex<Option<Cached>>,
}

enum Token {
    Value(String),
    /// Read for each request, because the platform rotates it.
    File(PathBuf),
}

struct Cached {
    keys: Arc<AwsCredential>,
    renew_at: Instant,
    expires_at: Instant,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    access_key_id: String,
    secret_access_key: String,
    token: Option<String>,
    expiration: Option<String>,
}

impl Container {
    /// `None` if the environment has no variable for container credentials.
    pub(crate) fn from_environment(
        connector: &Connector,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> io::Result<Option<Self>> {
        let file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(|path| Token::File(path.into()));
        let token = file.or_else(|| variable("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(Token::Value));
        let relative = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let on_agent = relative.map(|path| format!("{ECS_AGENT}/{}", path.trim_start_matches('/')));
        let Some(endpoint) = on_agent.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) else {
            return match token {
                Some(_) => Err(invalid("the container has a token, but AWS_CONTAINER_CREDENTIALS_FULL_URI is not set")),
                None => Ok(None),
            };
        };
        let endpoint = endpoint.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
        let endpoint = endpoint.ok_or_else(|| invalid("the container's credentials endpoint is not an HTTP URL"))?;
        let client = connector.connect(&ClientOptions::new().with_allow_http(true)).map_err(invalid)?;
        Ok(Some(Self { endpoint, token, client, cached: Mutex::default() }))
    }

    async fn fetch(&self) -> io::Result<Cached> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = self.endpoint.clone();
        if let Some(token) = &self.token {
            let value = token.read().await?.trim().parse().map_err(|_| invalid("the token has invalid characters"))?;
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        let response = self.client.execute(request).await.map_err(io::Error::other)?;
        if !response.status().is_success() {
            return Err(invalid(format!("the endpoint responded with {}", response.status())));
        }
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await.map_err(io::Error::other)?;
        // A parser's error could quote a secret.
        parse(&body.to_bytes()).ok_or_else(|| invalid("the response is invalid"))
    }

    async fn keys(&self) -> io::Result<Arc<AwsCredential>> {
        let mut cached = self.cached.lock().await;
        cached.take_if(|cached| cached.expires_at <= Instant::now());
        if let Some(valid) = &mut *cached {
            if Instant::now() < valid.renew_at {
                return Ok(Arc::clone(&valid.keys));
            }
            valid.renew_at = Instant::now() + RENEWAL_INTERVAL;
        }
        match timeout(TIMEOUT, self.fetch()).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(fetched) => Ok(Arc::clone(&cached.insert(fetched).keys)),
            Err(error) => cached.as_ref().map(|valid| Arc::clone(&valid.keys)).ok_or(error),
        }
    }
}

impl Token {
    async fn read(&self) -> io::Result<String> {
        match self {
            Self::Value(value) => Ok(value.clone()),
            Self::File(path) => {
                tokio::fs::read_to_string(path).await.map_err(|error| invalid(format!("{}: {error}", path.display())))
            }
        }
    }
}

fn parse(response: &[u8]) -> Option<Cached> {
    let Document { access_key_id, secret_access_key, token, expiration } = serde_json::from_slice(response).ok()?;
    if !is_header_value(&access_key_id) || !token.as_deref().is_none_or(is_header_value) {
        return None;
    }
    let lifetime = match expiration {
        Some(time) => {
            let expiry = Duration::from_secs(DateTime::parse_from_rfc3339(&time).ok()?.timestamp().try_into().ok()?);
            expiry.saturating_sub(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
        }
        None => 2 * RENEWAL_MARGIN,
    };
    Some(Cached {
        keys: Arc::new(AwsCredential { key_id: access_key_id, secret_key: secret_access_key, token }),
        renew_at: Instant::now().checked_add(lifetime.saturating_sub(RENEWAL_MARGIN).max(RENEWAL_INTERVAL))?,
        expires_at: Instant::now().checked_add(lifetime)?,
    })
}

impl fmt::Debug for Container {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Container").finish_non_exhaustive()
    }
}

impl CredentialProvider for Container {
    type Credential = AwsCredential;

    fn get_credential<'a, 'future>(&'a self) -> BoxFuture<'future, object_store::Result<Arc<AwsCredential>>>
    where
        'a: 'future,
    {
        let explain = |error| store_error(invalid(format!("cannot get the container's credentials: {error}")));
        Box::pin(async move { self.keys().await.map_err(explain) })
    }
}
