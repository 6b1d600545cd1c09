//! Creates a bucket's handle from its settings.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper::Uri;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use parking_lot::Mutex;
use warren_memory::{Budget, Purpose};
use warren_tls::invalid;

use crate::directory::Directory;
use crate::http::Connector;
use crate::reader::Reader;
use crate::{Backend, Bucket, Inner, credentials};

/// The location of a bucket, and the source of its credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketSettings {
    /// `s3://BUCKET/PREFIX` or `file:///DIRECTORY`.
    pub url: String,
    /// The URL of an S3-compatible service; `None` for Amazon S3.
    pub endpoint: Option<String>,
    /// The region; `None` for `AWS_REGION`, or else `us-east-1`.
    pub region: Option<String>,
    /// An AWS credentials file; `None` for the credentials in the environment.
    pub credentials_file: Option<PathBuf>,
    /// Whether credentials may be requested from the platform, such as the instance metadata service.
    pub instance_credentials: bool,
    /// The service's CA certificates; `None` for those of the system.
    pub ca_file: Option<PathBuf>,
}

impl Bucket {
    /// Creates the handle without contacting the bucket.
    ///
    /// # Errors
    /// A URL is invalid, there are no credentials, or a file of the settings is unusable.
    pub fn open(settings: &BucketSettings, memory: &Budget) -> io::Result<Self> {
        Self::open_in(settings, memory, &|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    }

    pub(crate) fn open_in(
        settings: &BucketSettings,
        memory: &Budget,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> io::Result<Self> {
        let url = &settings.url;
        match url.split_once("://") {
            Some(("s3", location)) => Ok(Self::new(url, Backend::S3, s3(location, settings, variable)?, memory)),
            Some(("file", root)) if root.starts_with('/') => {
                let files = LocalFileSystem::new().with_fsync(true).with_automatic_cleanup(true);
                let store = PrefixStore::new(files, Path::parse(root).map_err(invalid)?);
                Ok(Self::new(url, Backend::Directory(Directory::new(root.into())), store, memory))
            }
            _ => Err(invalid("expected s3://BUCKET/PREFIX or file:///DIRECTORY")),
        }
    }

    /// An empty bucket in memory, for tests.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::in_memory_with(|| true)
    }

    /// Like [`Self::in_memory`], but calls `is_reachable` before and after each request, and fails it on `false`. A
    /// failed request may therefore have taken effect.
    #[must_use]
    pub fn in_memory_with(is_reachable: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self::new(
            "memory://",
            Backend::Memory { is_reachable: Box::new(is_reachable) },
            InMemory::new(),
            &Budget::default(),
        )
    }

    pub(crate) fn new(url: &str, backend: Backend, store: impl ObjectStore, memory: &Budget) -> Self {
        let url = url.to_owned();
        let store = Box::new(store);
        Self(Arc::new(Inner {
            url,
            backend,
            store,
            counters: Mutex::default(),
            reader: Reader::new(memory.pool(Purpose::Archive)),
        }))
    }
}

fn s3(
    location: &str,
    settings: &BucketSettings,
    variable: &dyn Fn(&str) -> Option<String>,
) -> io::Result<impl ObjectStore> {
    let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
    let region = settings.region.clone().or_else(|| variable("AWS_REGION")).unwrap_or_else(|| "us-east-1".to_owned());
    // `object_store` panics when it signs a request with an invalid URL.
    let is_plain =
        |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    for (what, value) in [("bucket name", name), ("region", &region)] {
        if !is_plain(value) {
            return Err(invalid(format!("the {what} {value:?} must consist of letters, digits, '-', '.' and '_'")));
        }
    }
    let is_plaintext = settings.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(name)
        .with_region(region)
        .with_client_options(ClientOptions::new().with_allow_http(is_plaintext))
        .with_http_connector(Connector { ca_file: settings.ca_file.clone() })
        // Object Lock requires a checksum. Its header is signed, so the payload need not be.
        .with_checksum_algorithm(Checksum::SHA256)
        .with_unsigned_payload(true)
        // Callers retry with their own backoff. These retries cover closed connections and sporadic server errors.
        .with_retry(RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(5), ..RetryConfig::default() });
    if let Some(endpoint) = &settings.endpoint {
        // The second check only runs the signer's URL parser, whose type is not exported.
        let is_url = endpoint.parse::<Uri>().is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")))
            && endpoint.parse().is_ok_and(|url| object_store::ObjectStoreScheme::parse(&url).is_ok());
        if !is_url {
            return Err(invalid(format!("the endpoint {endpoint:?} is not a valid HTTP URL")));
        }
        builder = builder.with_endpoint(endpoint);
    }
    let store = credentials::configure(builder, settings, variable)?.build().map_err(invalid)?;
    Ok(PrefixStore::new(store, Path::parse(prefix).map_err(invalid)?))
}
