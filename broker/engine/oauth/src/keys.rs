//! The keys that tokens are signed with: a JWK set (RFC 7517), from a file or over HTTPS, and PEM files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use jsonwebtoken::jwk::{Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;
use warren_tls::Changes;

use crate::{Settings, Source, TokenError, pem};

/// How often keys are fetched, which bounds how long a withdrawn key is accepted.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// How soon they are fetched again if that failed, or for a token with an unknown key.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How long fetching may take.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a key set in bytes.
const MAX_SIZE: u64 = 1 << 20;

/// Why the keys could not be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum KeysError {
    #[error("{url}: {reason}")]
    Request { url: String, reason: String },
    #[error("{0}")]
    InvalidDiscovery(String),
    #[error("the issuer's discovery document has no jwks_uri")]
    NoJwksUri,
    #[error("not a JWK set: {0}")]
    InvalidSet(String),
    #[error("the JWK set has no signing key")]
    NoSigningKey,
    #[error("the JWK set has only HMAC keys, which are secret and are accepted only from oauth.jwks-file")]
    OnlyHmacKeys,
    #[error("{0}")]
    Task(String),
}

/// The signing keys of token issuers.
#[derive(Debug)]
pub(crate) struct Keys {
    files: Files,
    changes: Changes,
    web: Option<Web>,
    /// The keys in the files.
    local: RwLock<Vec<Key>>,
    /// The keys that were fetched last.
    remote: RwLock<Vec<Key>>,
    /// The last attempt to fetch them, and why it failed. Only one is made at a time.
    fetched: Mutex<Option<(Instant, Result<(), KeysError>)>>,
}

/// The files with keys.
#[derive(Debug)]
struct Files {
    set: Option<PathBuf>,
    pem: BTreeMap<String, PathBuf>,
}

impl Files {
    fn read(&self) -> io::Result<Vec<Key>> {
        let mut keys = self.set.as_deref().map(read).transpose()?.unwrap_or_default();
        for (id, file) in &self.pem {
            keys.push(Key { id: Some(id.clone()), algorithm: None, key: pem::read(file)? });
        }
        Ok(keys)
    }
}

/// Where keys are fetched.
#[derive(Clone, Debug)]
struct Web {
    agent: ureq::Agent,
    address: String,
    /// The address is that of an OpenID discovery document.
    is_discovery: bool,
}

#[derive(Debug)]
struct Key {
    id: Option<String>,
    algorithm: Option<KeyAlgorithm>,
    key: DecodingKey,
}

impl Key {
    fn fits(&self, id: Option<&str>, algorithm: Algorithm) -> bool {
        self.key.family() == algorithm.family()
            && self.algorithm.is_none_or(|own| own == algorithm.into())
            && self.id.as_deref().zip(id).is_none_or(|(own, wanted)| own == wanted)
    }
}

impl Keys {
    /// Reads the keys that are in files.
    pub(crate) fn new(settings: &Settings) -> io::Result<Self> {
        let web =
            |address: &String, is_discovery| Web::new(address.clone(), is_discovery, settings.authorities.as_deref());
        let (set, web) = match &settings.keys {
            None => (None, None),
            Some(Source::File(file)) => (Some(file.clone()), None),
            Some(Source::Url(address)) => (None, Some(web(address, false)?)),
            Some(Source::Discovery(address)) => (None, Some(web(address, true)?)),
        };
        let files = Files { set, pem: settings.signing_keys.clone() };
        let changes = Changes::of(files.set.iter().chain(files.pem.values()).cloned());
        let local = RwLock::new(files.read()?);
        Ok(Self { files, changes, web, local, remote: RwLock::default(), fetched: Mutex::default() })
    }

    /// The keys that may have signed a token with this key id and algorithm.
    pub(crate) async fn of(&self, id: Option<&str>, algorithm: Algorithm) -> Result<Vec<DecodingKey>, TokenError> {
        let fitting = || -> Vec<DecodingKey> {
            let known = [&self.local, &self.remote].map(|keys| keys.read().unwrap_or_else(PoisonError::into_inner));
            let known = known.iter().flat_map(|keys| keys.iter());
            known.filter(|key| key.fits(id, algorithm)).map(|key| key.key.clone()).collect()
        };
        let found = fitting();
        let Some(web) = &self.web else {
            return if found.is_empty() { Err(TokenError::UnknownKey) } else { Ok(found) };
        };
        if !found.is_empty() {
            return Ok(found);
        }
        // The issuer may have begun to use a new key.
        let fetched = self.fetch(web, RETRY_INTERVAL).await;
        match (fitting(), fetched) {
            (found, _) if !found.is_empty() => Ok(found),
            (_, Err(reason)) => Err(TokenError::NoKeys(reason.to_string())),
            _ => Err(TokenError::UnknownKey),
        }
    }

    /// Reloads the keys when their source changes, until the task is dropped.
    pub(crate) async fn follow(&self) {
        tokio::join!(self.follow_files(), self.follow_web());
    }

    async fn follow_web(&self) {
        let Some(web) = &self.web else { return };
        loop {
            let pause = if self.fetch(web, Duration::ZERO).await.is_ok() { REFRESH_INTERVAL } else { RETRY_INTERVAL };
            tokio::time::sleep(pause).await;
        }
    }

    async fn follow_files(&self) {
        loop {
            self.changes.next().await;
            match self.files.read() {
                Ok(keys) => {
                    tracing::info!(keys = keys.len(), "reloaded the token signing keys");
                    *self.local.write().unwrap_or_else(PoisonError::into_inner) = keys;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot load the changed token signing keys; keeping the previous keys")
                }
            }
        }
    }

    /// Fetches the keys, unless the last attempt was less than `pause` ago. Returns the result of the last attempt.
    async fn fetch(&self, web: &Web, pause: Duration) -> Result<(), KeysError> {
        let mut fetched = self.fetched.lock().await;
        if let Some((at, result)) = &*fetched
            && at.elapsed() < pause
        {
            return result.clone();
        }
        let asked = web.clone();
        let got = warren_tasks::spawn_blocking(move || asked.get())
            .await
            .unwrap_or_else(|error| Err(KeysError::Task(error.to_string())));
        let result = got.map(|keys| *self.remote.write().unwrap_or_else(PoisonError::into_inner) = keys);
        let before = fetched.as_ref().map(|(_, result)| result);
        match &result {
            Ok(()) if !matches!(before, Some(Ok(()))) => {
                tracing::info!(from = web.address, "fetched the token signing keys");
            }
            Err(reason) if before != Some(&result) => {
                tracing::warn!(%reason, from = web.address, "cannot fetch the token signing keys");
            }
            _ => {}
        }
        *fetched = Some((Instant::now(), result.clone()));
        result
    }
}

impl Web {
    fn new(address: String, is_discovery: bool, authorities: Option<&Path>) -> io::Result<Self> {
        let config = ureq::Agent::config_builder().timeout_global(Some(FETCH_TIMEOUT));
        // Plain HTTP lets anyone on the path replace the keys. It is meant for tests on one machine,
        // which need no CA certificates.
        let config = match address.starts_with("http://") {
            true => config.max_redirects(0),
            false => config.https_only(true).tls_config(warren_tls::https(authorities)?),
        };
        Ok(Self { agent: config.build().new_agent(), address, is_discovery })
    }

    fn get(&self) -> Result<Vec<Key>, KeysError> {
        if !self.is_discovery {
            return parse_public(&self.text(&self.address)?);
        }
        let discovery: Value = serde_json::from_str(&self.text(&self.address)?)
            .map_err(|error| KeysError::InvalidDiscovery(error.to_string()))?;
        let address = discovery["jwks_uri"].as_str().ok_or(KeysError::NoJwksUri)?;
        parse_public(&self.text(address)?)
    }

    fn text(&self, address: &str) -> Result<String, KeysError> {
        let failed =
            |error: ureq::Error| KeysError::Request { url: address.to_owned(), reason: warren_tls::explain(error) };
        let request = self.agent.get(address).config().proxy(warren_tls::proxy(address)).build();
        let mut response = request.call().map_err(failed)?;
        let body = response.body_mut().with_config().limit(MAX_SIZE);
        body.read_to_string().map_err(failed)
    }
}

fn read(file: &Path) -> io::Result<Vec<Key>> {
    let named = |kind, reason: String| io::Error::new(kind, format!("{}: {reason}", file.display()));
    let text = std::fs::read_to_string(file).map_err(|error| named(error.kind(), error.to_string()))?;
    parse(&text).map_err(|reason| named(io::ErrorKind::InvalidData, reason.to_string()))
}

/// The keys of a fetched set. It is fetched without credentials, so anyone could sign tokens with an HMAC key in it.
fn parse_public(text: &str) -> Result<Vec<Key>, KeysError> {
    let mut keys = parse(text)?;
    keys.retain(|key| key.key.family() != Algorithm::HS256.family());
    if keys.is_empty() { Err(KeysError::OnlyHmacKeys) } else { Ok(keys) }
}

/// Parses a key set, and keeps the keys that can verify signatures.
fn parse(text: &str) -> Result<Vec<Key>, KeysError> {
    #[derive(Deserialize)]
    struct Set {
        keys: Vec<Value>,
    }

    let set: Set = serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| KeysError::InvalidSet(error.to_string()))?;
    // RFC 7517 requires that keys of unknown types are skipped.
    let known: Vec<Jwk> = set.keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect();
    let signing = known
        .iter()
        .filter(|key| key.common.public_key_use.as_ref().is_none_or(|purpose| *purpose == PublicKeyUse::Signature));
    let keys = signing.filter_map(|key| {
        let common = &key.common;
        Some(Key { id: common.key_id.clone(), algorithm: common.key_algorithm, key: DecodingKey::from_jwk(key).ok()? })
    });
    let keys: Vec<Key> = keys.collect();
    if keys.is_empty() { Err(KeysError::NoSigningKey) } else { Ok(keys) }
}
