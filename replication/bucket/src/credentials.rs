//! The sources of S3 credentials. No error or `Debug` output contains their values.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use object_store::aws::{AmazonS3Builder, AwsCredential};
use object_store::{CredentialProvider, StaticCredentialProvider};
use tokio::sync::Mutex;
use tokio::time::Instant;
use warren_tls::invalid;

use crate::BucketSettings;
use crate::container::Container;
use crate::http::Connector;

/// The maximum age of credentials from a file.
const RELOAD_AFTER: Duration = Duration::from_secs(2);

const WEB_IDENTITY_TOKEN: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const ROLE: &str = "AWS_ROLE_ARN";
const WEB_IDENTITY_VARIABLES: [&str; 4] = [WEB_IDENTITY_TOKEN, ROLE, "AWS_ROLE_SESSION_NAME", "AWS_ENDPOINT_URL_STS"];

/// Selects the source. A builder without one would use the instance metadata service.
pub(crate) fn configure(
    builder: AmazonS3Builder,
    settings: &BucketSettings,
    variable: &dyn Fn(&str) -> Option<String>,
) -> io::Result<AmazonS3Builder> {
    if let Some(path) = settings.credentials_file.clone() {
        let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        let at = Instant::now();
        let keys = parse(&path, &profile, std::fs::read_to_string(&path))?;
        let loaded = Mutex::new(Loaded { at, keys });
        return Ok(builder.with_credentials(Arc::new(File { path, profile, loaded })));
    }
    if variable("AWS_ACCESS_KEY_ID").or_else(|| variable("AWS_SECRET_ACCESS_KEY")).is_some() {
        let keys = keys(variable).map_err(invalid)?;
        return Ok(builder.with_credentials(Arc::new(StaticCredentialProvider::new(keys))));
    }
    if !settings.instance_credentials {
        return Err(invalid(
            "no credentials: set archive.credentials-file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
             archive.instance-credentials",
        ));
    }
    configure_platform(builder, settings, variable)
}

/// Uses the instance's role only if the environment announces no other identity, which may have fewer permissions.
fn configure_platform(
    mut builder: AmazonS3Builder,
    settings: &BucketSettings,
    variable: &dyn Fn(&str) -> Option<String>,
) -> io::Result<AmazonS3Builder> {
    if let Some(endpoint) = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
    }
    if variable(WEB_IDENTITY_TOKEN).is_some() {
        if variable(ROLE).is_none() {
            return Err(invalid(format!("{WEB_IDENTITY_TOKEN} is set, but {ROLE} is not")));
        }
        for name in WEB_IDENTITY_VARIABLES {
            if let Some(value) = variable(name) {
                builder = builder.with_config(name.to_ascii_lowercase().parse().map_err(invalid)?, value);
            }
        }
        return Ok(builder);
    }
    Ok(match Container::from_environment(&Connector { ca_file: settings.ca_file.clone() }, variable)? {
        Some(container) => builder.with_credentials(Arc::new(container)),
        None => builder,
    })
}

/// `object_store` panics on credentials that are invalid in a header.
pub(crate) fn is_header_value(value: &str) -> bool {
    value.is_ascii() && !value.contains(char::is_control)
}

fn keys(lookup: &dyn Fn(&str) -> Option<String>) -> Result<AwsCredential, String> {
    let optional = |name| match lookup(name).map(|value| value.trim().to_owned()) {
        Some(value) if !is_header_value(&value) => Err(format!("{name} contains invalid characters")),
        value => Ok(value.filter(|value| !value.is_empty())),
    };
    let required = |name| optional(name)?.ok_or_else(|| format!("{name} is not set"));
    Ok(AwsCredential {
        key_id: required("AWS_ACCESS_KEY_ID")?,
        secret_key: required("AWS_SECRET_ACCESS_KEY")?,
        token: optional("AWS_SESSION_TOKEN")?,
    })
}

/// The credentials of a profile. Keys before the first section belong to `default`.
fn parse(path: &Path, profile: &str, text: io::Result<String>) -> io::Result<Arc<AwsCredential>> {
    let text = text.map_err(|error| invalid(format!("{}: {error}", path.display())))?;
    let mut section = "default";
    let mut pairs = Vec::new();
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = name.trim();
        } else if section == profile {
            pairs.extend(line.split_once('='));
        }
    }
    let lookup = |name: &str| {
        let &(_, value) = pairs.iter().rfind(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
        Some(value.to_owned())
    };
    let explain = |error: String| invalid(format!("{}: {} in [{profile}]", path.display(), error.to_lowercase()));
    keys(&lookup).map(Arc::new).map_err(explain)
}

struct File {
    path: PathBuf,
    profile: String,
    loaded: Mutex<Loaded>,
}

/// The result of the last successful read of the file.
struct Loaded {
    at: Instant,
    keys: Arc<AwsCredential>,
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl CredentialProvider for File {
    type Credential = AwsCredential;

    fn get_credential<'a, 'future>(&'a self) -> BoxFuture<'future, object_store::Result<Arc<AwsCredential>>>
    where
        'a: 'future,
    {
        Box::pin(async move {
            let mut loaded = self.loaded.lock().await;
            if loaded.at.elapsed() >= RELOAD_AFTER {
                let keys = parse(&self.path, &self.profile, tokio::fs::read_to_string(&self.path).await);
                *loaded = Loaded { at: Instant::now(), keys: keys.map_err(crate::http::store_error)? };
            }
            Ok(Arc::clone(&loaded.keys))
        })
    }
}
