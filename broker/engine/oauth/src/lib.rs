//! OAuth 2 access tokens (JWT) instead of passwords, as RabbitMQ's `rabbitmq_auth_backend_oauth2`
//! understands them: the user's name, tags and permissions are in the token, and the broker knows
//! nothing of the user but that.
//!
//! - `keys.rs`: the keys that tokens are signed with, from a file or from the issuer; `pem.rs`: those in PEM files
//! - `claims.rs`: what a token says about its user; `scopes.rs`: what that lets the user do
//! - `signatures.rs`: signatures are checked by `ring`

mod claims;
mod keys;
mod pem;
mod scopes;
mod signatures;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{DecodingKey, Validation, decode, decode_header};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use scopes::{Permission, Scope};

use keys::Keys;

/// How much the issuer's clock may be ahead of this one's.
const MAX_CLOCK_SKEW_SECONDS: f64 = 60.0;

/// Where the keys come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A file with a JWK set.
    File(PathBuf),
    /// The URL of a JWK set.
    Url(String),
    /// The address of a document that names the address of the keys (OpenID Connect Discovery).
    Discovery(String),
}

impl Source {
    /// The standard discovery document of an issuer.
    #[must_use]
    pub fn of_issuer(issuer: &str) -> Self {
        Self::Discovery(format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/')))
    }
}

/// Which tokens are accepted, and how they are read.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The JWK set, if there is one.
    pub keys: Option<Source>,
    /// Further keys by their ID, as PEM files with a public key or a certificate.
    pub signing_keys: BTreeMap<String, PathBuf>,
    /// The names of the accepted signature algorithms; empty accepts all.
    pub algorithms: Vec<String>,
    /// The CA certificates for the key server; `None` uses those of the system.
    pub authorities: Option<PathBuf>,
    /// The ID of this cluster in tokens.
    pub resource_server_id: String,
    /// Whether only tokens whose audience (`aud`) has that name are accepted.
    pub verify_audience: bool,
    /// The accepted issuers (`iss`); empty accepts any.
    pub issuers: Vec<String>,
    /// The prefix of this cluster's scopes.
    pub scope_prefix: String,
    /// Claims with further scopes, besides `scope`; a dot leads into an object.
    pub additional_scopes: Vec<String>,
    /// Scope aliases.
    pub scope_aliases: BTreeMap<String, Vec<String>>,
    /// The claims that may hold the user's name, the first one that is there counts.
    pub username_claims: Vec<String>,
}

/// What a token grants. Links store the grants of their owner, so the serialized form is stable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Grants {
    /// The user's name.
    pub user: String,
    /// The user's tags: `administrator`, `monitoring`, …
    pub tags: BTreeSet<String>,
    /// The expiry time.
    pub until: SystemTime,
    scopes: Vec<Scope>,
}

/// Why a token is not accepted. The token itself is not shown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The keys were not fetched or read yet.
    #[error("the token signing keys are unavailable: {0}")]
    NoKeys(String),
    /// No key matches the token.
    #[error("the token is signed with an unknown key")]
    UnknownKey,
    /// The token has expired.
    #[error("the token has expired")]
    Expired,
    /// The token is not valid yet.
    #[error("the token is not valid yet (nbf): check the clocks")]
    Early,
    /// The audience does not match.
    #[error("the token's audience (aud) does not include '{0}'")]
    Audience(String),
    /// The issuer is not accepted.
    #[error("the token's issuer (iss) is not '{0}': to accept another, list it in oauth.additional-issuers")]
    Issuer(String),
    /// The token is invalid for another reason.
    #[error("the token is not valid: {0}")]
    Invalid(String),
}

/// Whether a password is a token: it has three parts, and the first one is a JSON object in base64.
#[must_use]
pub fn is_token(password: &[u8]) -> bool {
    password.starts_with(b"eyJ") && password.iter().filter(|byte| **byte == b'.').count() == 2
}

/// Checks tokens.
#[derive(Debug)]
pub struct Tokens {
    settings: Settings,
    keys: Keys,
}

impl Tokens {
    /// Checks tokens by these settings. Keys that come from elsewhere are fetched by
    /// [`Tokens::follow`].
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn new(settings: Settings) -> io::Result<Self> {
        signatures::install();
        let keys = Keys::new(&settings)?;
        Ok(Self { settings, keys })
    }

    /// Reloads the keys periodically.
    pub async fn follow(&self) {
        self.keys.follow().await;
    }

    /// Checks a token and reads what it grants.
    ///
    /// # Errors
    /// The token is not accepted.
    pub async fn verify(&self, token: &str) -> Result<Grants, TokenError> {
        let invalid = |error: jsonwebtoken::errors::Error| TokenError::Invalid(error.to_string());
        let header = decode_header(token).map_err(invalid)?;
        let algorithms = &self.settings.algorithms;
        if !algorithms.is_empty() && !algorithms.iter().any(|name| name.parse().ok() == Some(header.alg)) {
            return Err(TokenError::Invalid(format!("its algorithm {:?} is not in oauth.algorithms", header.alg)));
        }
        let keys = self.keys.of(header.kid.as_deref(), header.alg).await?;
        let mut validation = Validation::new(header.alg);
        let mut required = vec!["exp"];
        validation.leeway = 0;
        validation.validate_aud = self.settings.verify_audience;
        if self.settings.verify_audience {
            validation.set_audience(&[&self.settings.resource_server_id]);
            required.push("aud");
        }
        if !self.settings.issuers.is_empty() {
            validation.set_issuer(&self.settings.issuers);
            required.push("iss");
        }
        validation.set_required_spec_claims(&required);
        let claims = self.checked(token, &keys, &validation)?;
        let until = claims.get("exp").and_then(Value::as_f64).and_then(|until| Duration::try_from_secs_f64(until).ok());
        let until = until.and_then(|until| UNIX_EPOCH.checked_add(until));
        let until = until.ok_or_else(|| TokenError::Invalid("it has no expiry time (exp)".to_owned()))?;
        // The library compares whole seconds, so it accepts a token briefly after its expiry.
        if until <= SystemTime::now() {
            return Err(TokenError::Expired);
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        match claims.get("nbf") {
            None | Some(Value::Null) => {}
            Some(from) if from.as_f64().is_some_and(|from| from <= now + MAX_CLOCK_SKEW_SECONDS) => {}
            Some(_) => return Err(TokenError::Early),
        }
        claims::read(&self.settings, &claims, until)
    }

    /// The claims of a token that is signed with one of these keys.
    fn checked(
        &self,
        token: &str,
        keys: &[DecodingKey],
        validation: &Validation,
    ) -> Result<Map<String, Value>, TokenError> {
        let mut error = TokenError::UnknownKey;
        for key in keys {
            match decode(token, key, validation) {
                Ok(token) => return Ok(token.claims),
                // Another key may fit.
                Err(wrong) if matches!(wrong.kind(), ErrorKind::InvalidSignature) => {}
                Err(wrong) => error = self.token_error(&wrong),
            }
        }
        Err(error)
    }

    fn token_error(&self, error: &jsonwebtoken::errors::Error) -> TokenError {
        let Settings { resource_server_id, issuers, .. } = &self.settings;
        match error.kind() {
            ErrorKind::ExpiredSignature => TokenError::Expired,
            ErrorKind::InvalidAudience => TokenError::Audience(resource_server_id.clone()),
            ErrorKind::MissingRequiredClaim(claim) if claim == "aud" => {
                TokenError::Audience(resource_server_id.clone())
            }
            ErrorKind::InvalidIssuer => TokenError::Issuer(issuers.join("' or '")),
            ErrorKind::MissingRequiredClaim(claim) if claim == "iss" => TokenError::Issuer(issuers.join("' or '")),
            _ => TokenError::Invalid(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests;
