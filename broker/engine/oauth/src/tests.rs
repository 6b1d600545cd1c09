#![allow(clippy::unwrap_used, clippy::panic)]

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
use serde_json::json;

use super::*;

fn b64(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// A token issuer.
struct Issuer {
    id: &'static str,
    key: Ed25519KeyPair,
}

impl Issuer {
    fn new(id: &'static str) -> Self {
        let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        Self { id, key: Ed25519KeyPair::from_pkcs8(key.as_ref()).unwrap() }
    }

    fn jwk(&self) -> Value {
        json!({"kty": "OKP", "crv": "Ed25519", "kid": self.id, "use": "sig", "x": b64(self.key.public_key())})
    }

    fn token(&self, claims: &Value) -> String {
        let text = unsigned(&json!({"alg": "EdDSA", "kid": self.id}), claims);
        format!("{text}.{}", b64(self.key.sign(text.as_bytes())))
    }
}

fn unsigned(header: &Value, claims: &Value) -> String {
    format!("{}.{}", b64(header.to_string()), b64(claims.to_string()))
}

fn settings(keys: Source) -> Settings {
    Settings {
        keys: Some(keys),
        signing_keys: BTreeMap::new(),
        algorithms: Vec::new(),
        authorities: None,
        resource_server_id: "rabbitmq".to_owned(),
        verify_audience: true,
        issuers: Vec::new(),
        scope_prefix: "rabbitmq.".to_owned(),
        additional_scopes: Vec::new(),
        scope_aliases: BTreeMap::new(),
        username_claims: vec!["user_name".to_owned(), "sub".to_owned()],
    }
}

fn tokens(keys: &[Value], change: impl FnOnce(&mut Settings)) -> Tokens {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), json!({"keys": keys}).to_string()).unwrap();
    let mut settings = settings(Source::File(file.path().to_owned()));
    change(&mut settings);
    Tokens::new(settings).unwrap()
}

fn in_seconds(seconds: i64) -> i64 {
    i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()).unwrap() + seconds
}

/// The claims of a valid token, with overrides; `null` removes a claim.
fn claims(others: &Value) -> Value {
    let mut claims = json!({
        "aud": ["rabbitmq", "other"], "exp": in_seconds(60), "sub": "shop", "scope": "rabbitmq.read:*/* openid",
    });
    for (claim, value) in others.as_object().unwrap() {
        claims[claim] = value.clone();
    }
    claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    claims
}

#[tokio::test]
async fn a_token_carries_its_user_and_permissions() {
    let issuer = Issuer::new("one");
    let tokens = tokens(&[issuer.jwk()], |settings| {
        settings.additional_scopes = vec!["roles".to_owned(), "access.of".to_owned(), "https://a.b/c".to_owned()];
        settings.scope_aliases = [("boss".to_owned(), vec!["rabbitmq.tag:administrator".to_owned()])].into();
    });
    let token = issuer.token(&claims(&json!({
        "scope": ["rabbitmq.read:shop/*", "write:*/*", "other.write:*/*"],
        "roles": "boss rabbitmq.tag:monitoring",
        "access": {"of": {"rabbitmq": ["configure:shop/q"], "other": ["write:*/*"]}},
        "https://a.b/c": ["rabbitmq.write:{vhost}/{sub}"],
    })));
    assert!(is_token(token.as_bytes()) && !is_token(b"a.b.c") && !is_token(b"eyJ"));
    let grants = tokens.verify(&token).await.unwrap();
    assert_eq!((grants.user.as_str(), grants.is_over()), ("shop", false));
    assert_eq!(grants.tags, ["administrator", "monitoring"].map(str::to_owned).into());
    assert!(grants.may_enter("shop") && grants.may(Permission::Read, "shop", "x"));
    assert!(grants.may(Permission::Configure, "shop", "q") && !grants.may(Permission::Configure, "shop", "x"));
    assert!(grants.may(Permission::Write, "any", "shop") && !grants.may(Permission::Write, "any", "x"));
    assert!(!grants.may(Permission::Read, "any", "x"));
}

#[tokio::test]
async fn only_valid_tokens_of_known_issuers_are_accepted() {
    let issuer = Issuer::new("one");
    let untrusted = Issuer::new("one");
    let tokens = tokens(&[issuer.jwk()], |settings| settings.issuers = vec!["me".to_owned()]);
    let good = |others: Value| {
        issuer.token(&claims(&{
            let mut others = others;
            if others.get("iss").is_none() {
                others["iss"] = "me".into();
            }
            others
        }))
    };
    tokens.verify(&good(json!({}))).await.unwrap();
    tokens.verify(&good(json!({"aud": "rabbitmq", "nbf": in_seconds(30), "exp": 4e9}))).await.unwrap();
    let audience = "the token's audience (aud) does not include 'rabbitmq'";
    let public = b64(issuer.key.public_key());
    let text = unsigned(&json!({"alg": "HS256", "kid": "one"}), &claims(&json!({"iss": "me"})));
    let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, issuer.key.public_key().as_ref());
    let confused = format!("{text}.{}", b64(ring::hmac::sign(&secret, text.as_bytes())));
    let unsigned = format!("{}.", unsigned(&json!({"alg": "none"}), &claims(&json!({"iss": "me"}))));
    for (token, reason) in [
        (good(json!({"exp": in_seconds(0)})), "the token has expired"),
        (good(json!({"exp": in_seconds(-1)})), "the token has expired"),
        (good(json!({"exp": null})), "the token is not valid: Missing required claim: exp"),
        (good(json!({"exp": "4000000000"})), "the token is not valid: Missing required claim: exp"),
        (good(json!({"nbf": in_seconds(600)})), "the token is not valid yet (nbf): check the clocks"),
        (good(json!({"nbf": "soon"})), "the token is not valid yet (nbf): check the clocks"),
        (good(json!({"aud": "other"})), audience),
        (good(json!({"aud": null})), audience),
        (
            good(json!({"iss": "you"})),
            "the token's issuer (iss) is not 'me': to accept another, list it in oauth.additional-issuers",
        ),
        (untrusted.token(&claims(&json!({"iss": "me"}))), "the token is signed with an unknown key"),
        (Issuer::new("two").token(&claims(&json!({"iss": "me"}))), "the token is signed with an unknown key"),
        (confused, "the token is signed with an unknown key"),
    ] {
        assert_eq!(tokens.verify(&token).await.unwrap_err().to_string(), reason);
    }
    for broken in [unsigned, "eyJ..".to_owned(), String::new(), format!("{public}.{public}.{public}")] {
        let error = tokens.verify(&broken).await.unwrap_err();
        assert!(matches!(error, TokenError::Invalid(_)), "{broken}: {error}");
    }
}

#[tokio::test]
async fn common_algorithms_are_supported() {
    let random = SystemRandom::new();
    let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.as_ref(), &random).unwrap();
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let of_curve = json!({"kty": "EC", "crv": "P-256", "x": b64(x), "y": b64(y), "alg": "ES256"});
    let shared = json!({"kty": "oct", "k": b64("a secret that is long enough for it")});
    let encrypting = json!({"kty": "oct", "k": b64("x"), "use": "enc"});
    let tokens = tokens(&[encrypting, of_curve, shared], |_| {});
    let text = unsigned(&json!({"alg": "ES256", "kid": "not said in the set"}), &claims(&json!({})));
    let signed = key.sign(&random, text.as_bytes()).unwrap();
    assert_eq!(tokens.verify(&format!("{text}.{}", b64(signed))).await.unwrap().user, "shop");
    let text = unsigned(&json!({"alg": "HS512"}), &claims(&json!({"user_name": "bob"})));
    let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA512, b"a secret that is long enough for it");
    let signed = ring::hmac::sign(&secret, text.as_bytes());
    assert_eq!(tokens.verify(&format!("{text}.{}", b64(signed))).await.unwrap().user, "bob");
}

/// A token of RFC 7515, appendix A.2, with its RSA key.
#[test]
fn rsa_signatures_are_checked() {
    signatures::install();
    let key = json!({"kty": "RSA", "e": "AQAB", "n": "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-\
        Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yRT-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5\
        z5rexMdbBYUsLA9e-KXBdQOS-UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_\
        h9iaGNj8q2ethFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ"});
    let key = DecodingKey::from_jwk(&serde_json::from_value(key).unwrap()).unwrap();
    let message = "eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
    let signature = "cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2Fp5jujGbds9uJdbF9CUAr7\
        t1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRmB_eSN9383LcOLn6_dO--xi12jzDwusC\
        -eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLIhWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw";
    let verified = |message: &str| {
        jsonwebtoken::crypto::verify(signature, message.as_bytes(), &key, jsonwebtoken::Algorithm::RS256).unwrap()
    };
    assert!(verified(message) && !verified(&message.replace("eyJpc3", "eyJpc4")));
}

/// Serves the keys, and their address in the description of an issuer. Counts the requests.
fn serve(keys: Arc<std::sync::Mutex<Vec<Value>>>) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let asked = Arc::<AtomicUsize>::default();
    let here = address.clone();
    let counted = Arc::clone(&asked);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut request = [0; 4096];
            // A small request arrives in one piece.
            let length = stream.read(&mut request).unwrap();
            let text = match request[..length].starts_with(b"GET /.well-known/openid-configuration ") {
                true => json!({"jwks_uri": format!("{here}/keys")}).to_string(),
                false => {
                    counted.fetch_add(1, Relaxed);
                    json!({"keys": *keys.lock().unwrap()}).to_string()
                }
            };
            let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", text.len());
            stream.write_all((head + &text).as_bytes()).unwrap();
        }
    });
    (address, asked)
}

#[tokio::test]
async fn new_keys_of_the_issuer_are_fetched_when_they_are_used() {
    let one = Issuer::new("one");
    let two = Issuer::new("two");
    let keys = Arc::new(std::sync::Mutex::new(vec![one.jwk()]));
    let (address, asked) = serve(Arc::clone(&keys));
    let tokens = Tokens::new(settings(Source::of_issuer(&address))).unwrap();
    tokens.verify(&one.token(&claims(&json!({})))).await.unwrap();
    tokens.verify(&one.token(&claims(&json!({})))).await.unwrap();
    assert_eq!(asked.load(Relaxed), 1);
    keys.lock().unwrap().push(two.jwk());
    // Unauthenticated clients cannot trigger unlimited fetches.
    assert_eq!(tokens.verify(&two.token(&claims(&json!({})))).await, Err(TokenError::UnknownKey));
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(11)).await;
    tokio::time::resume();
    tokens.verify(&two.token(&claims(&json!({})))).await.unwrap();
    assert_eq!(asked.load(Relaxed), 2);
}

#[tokio::test]
async fn unavailable_keys_are_reported() {
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let tokens = Tokens::new(settings(Source::Url(format!("http://{free}/keys")))).unwrap();
    let error = tokens.verify(&Issuer::new("one").token(&claims(&json!({})))).await.unwrap_err().to_string();
    assert!(error.starts_with(&format!("the token signing keys are unavailable: http://{free}/keys: ")), "{error}");
    let file = tempfile::NamedTempFile::new().unwrap();
    for (text, reason) in [("{", "not a JWK set: "), ("{\"keys\": []}", "the JWK set has no signing key")] {
        std::fs::write(file.path(), text).unwrap();
        let error = Tokens::new(settings(Source::File(file.path().to_owned()))).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{}: {reason}", file.path().display())), "{error}");
    }
}

#[tokio::test]
async fn keycloak_permissions_are_scopes() {
    let issuer = Issuer::new("one");
    let permissions =
        json!([{"rsname": "a", "scopes": ["rabbitmq.write:shop/*", "rabbitmq.tag:monitoring"]}, {"rsname": "b"}]);
    let token = issuer.token(&claims(&json!({"authorization": {"permissions": permissions}})));
    let grants = tokens(&[issuer.jwk()], |_| {}).verify(&token).await.unwrap();
    assert!(grants.may(Permission::Write, "shop", "q") && !grants.may(Permission::Write, "other", "q"));
    assert!(grants.may(Permission::Read, "other", "q") && grants.tags.contains("monitoring"));
}

#[tokio::test]
async fn every_listed_issuer_is_accepted() {
    let issuer = Issuer::new("one");
    let listed = ["https://login.microsoftonline.com/t/v2.0", "https://sts.windows.net/t/"];
    let tokens = tokens(&[issuer.jwk()], |settings| settings.issuers = listed.map(str::to_owned).into());
    for name in listed {
        tokens.verify(&issuer.token(&claims(&json!({"iss": name})))).await.unwrap();
    }
    let other_tenant = issuer.token(&claims(&json!({"iss": "https://sts.windows.net/u/"})));
    assert!(matches!(tokens.verify(&other_tenant).await, Err(TokenError::Issuer(_))));
}

/// The files come from `openssl genrsa 2048` and `openssl pkey -pubout`.
#[tokio::test]
async fn rsa_keys_are_read_with_a_sign_byte_and_from_pem_files() {
    let fixtures = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let private = warren_tls::key(&fixtures.join("rsa.key"), None).unwrap();
    let key = ring::signature::RsaKeyPair::from_pkcs8(private.secret_der()).unwrap();
    let text = unsigned(&json!({"alg": "RS256", "kid": "rsa"}), &claims(&json!({"exp": in_seconds(3600)})));
    let mut signature = vec![0; key.public().modulus_len()];
    key.sign(&ring::signature::RSA_PKCS1_SHA256, &SystemRandom::new(), text.as_bytes(), &mut signature).unwrap();
    let token = format!("{text}.{}", b64(signature));

    let public = ring::rsa::PublicKeyComponents::<Vec<u8>>::from(key.public());
    let signed = json!({"kty": "RSA", "kid": "rsa", "n": b64([&[0][..], &public.n].concat()), "e": b64(&public.e)});
    let unknown = json!({"kty": "OKP", "crv": "X448", "x": "AA", "alg": 5});
    tokens(&[unknown, signed], |_| {}).verify(&token).await.unwrap();

    let from_file = |id: &str, algorithm: &str| {
        tokens(&[], |settings| {
            settings.keys = None;
            settings.signing_keys = [(id.to_owned(), fixtures.join("rsa.pem"))].into();
            settings.algorithms = vec![algorithm.to_owned()];
        })
    };
    from_file("rsa", "RS256").verify(&token).await.unwrap();
    assert_eq!(from_file("other", "RS256").verify(&token).await, Err(TokenError::UnknownKey));
    assert!(from_file("rsa", "ES256").verify(&token).await.unwrap_err().to_string().contains("oauth.algorithms"));
}
