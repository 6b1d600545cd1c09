//! Access tokens from an issuer that the broker trusts.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use serde_json::json;
use warren_oauth::{Settings, Source, Tokens};

const SECRET: &[u8] = b"what the issuer and the node know";

/// The broker's verifier of the tokens.
pub(super) fn verifier() -> Tokens {
    let file = tempfile::NamedTempFile::new().unwrap();
    let keys = json!({"keys": [{"kty": "oct", "k": URL_SAFE_NO_PAD.encode(SECRET)}]});
    std::fs::write(file.path(), keys.to_string()).unwrap();
    let settings = Settings {
        keys: Some(Source::File(file.path().to_owned())),
        signing_keys: Default::default(),
        algorithms: Vec::new(),
        authorities: None,
        resource_server_id: "rabbitmq".to_owned(),
        verify_audience: true,
        issuers: Vec::new(),
        scope_prefix: "rabbitmq.".to_owned(),
        additional_scopes: Vec::new(),
        scope_aliases: Default::default(),
        username_claims: vec!["sub".to_owned()],
    };
    Tokens::new(settings).unwrap()
}

/// Issues a token with these space-separated scopes that expires after `seconds`.
pub fn token(user: &str, scopes: &str, seconds: f64) -> String {
    let ends = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64() + seconds;
    let claims = json!({"aud": "rabbitmq", "sub": user, "scope": scopes, "exp": ends});
    let part = |value: serde_json::Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let text = format!("{}.{}", part(json!({"alg": "HS256"})), part(claims));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), text.as_bytes());
    format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
}
