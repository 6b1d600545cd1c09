//! The options for OAuth 2 access tokens.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The supported signature algorithms of tokens.
pub(crate) const ALGORITHMS: [&str; 12] =
    ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA", "HS256", "HS384", "HS512"];

/// `[oauth]`, with RabbitMQ's names. Clients may log in with access tokens if it says where the keys
/// are.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct OauthConfig {
    /// The file with the keys that tokens are signed with, a JWK set.
    pub jwks_file: Option<PathBuf>,
    /// The address of such keys, if there is no file.
    pub jwks_url: Option<String>,
    /// The required issuer of tokens. Without the other two, the issuer is asked for its keys.
    pub issuer: Option<String>,
    /// Other accepted issuers, such as the one in version 1 tokens of Microsoft Entra ID.
    pub additional_issuers: Vec<String>,
    /// Whether a token's `iss` must be `issuer` or one of `additional_issuers`.
    pub verify_issuer: bool,
    /// The URL of the issuer's discovery document, if it is not the standard one.
    pub discovery_url: Option<String>,
    /// PEM files with a public key or a certificate, by key ID. They are used in addition to a JWK set.
    pub signing_keys: BTreeMap<String, PathBuf>,
    /// The accepted signature algorithms, such as `RS256`; empty = all.
    pub algorithms: Vec<String>,
    /// The authorities that the server of the keys may be signed by, as PEM; absent = those of the
    /// system.
    pub authorities: Option<PathBuf>,
    /// The name by which tokens mean this cluster.
    pub resource_server_id: String,
    /// Whether tokens have to be for that name (`aud`).
    pub verify_aud: bool,
    /// The prefix of scopes for this cluster; absent = that name and a dot.
    pub scope_prefix: Option<String>,
    /// Claims with further scopes, separated by spaces; a dot leads into an object.
    pub additional_scopes_key: String,
    /// The claims with the user's name that come before `sub` and `client_id`.
    pub preferred_username_claims: Vec<String>,
    /// Other scopes, and the scopes that each stands for.
    pub scope_aliases: BTreeMap<String, Vec<String>>,
}

impl Default for OauthConfig {
    fn default() -> Self {
        Self {
            jwks_file: None,
            jwks_url: None,
            issuer: None,
            additional_issuers: Vec::new(),
            verify_issuer: true,
            discovery_url: None,
            signing_keys: BTreeMap::new(),
            algorithms: Vec::new(),
            authorities: None,
            resource_server_id: "rabbitmq".to_owned(),
            verify_aud: true,
            scope_prefix: None,
            additional_scopes_key: String::new(),
            preferred_username_claims: Vec::new(),
            scope_aliases: BTreeMap::new(),
        }
    }
}
