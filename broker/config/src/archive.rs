//! The options of archiving to object storage.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::units::{Period, Size};

/// `[archive]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ArchiveConfig {
    /// The bucket, as `s3://BUCKET/PREFIX` or `file:///DIRECTORY`; absent = the node has none.
    pub url: Option<String>,
    /// The URL of an S3-compatible service; absent = Amazon S3.
    pub endpoint: Option<String>,
    /// The bucket's region; absent = `AWS_REGION`, or `us-east-1`.
    pub region: Option<String>,
    /// An AWS credentials file; absent = the credentials are in the environment.
    pub credentials_file: Option<PathBuf>,
    /// Whether the node may request credentials from its platform, such as the instance metadata service.
    pub instance_credentials: bool,
    /// The CA certificates of the service, as PEM; absent = those of the system.
    pub ca_file: Option<PathBuf>,
    /// The longest time that a change waits for its upload to start.
    pub interval: Period,
    /// The unarchived bytes of a queue that start an upload earlier.
    pub object_size: Size,
    /// How far back a restore can go.
    pub restore_window: Period,
    /// The time between two checks that the latest point can be restored.
    pub proof_interval: Period,
}

impl Default for ArchiveConfig {
    fn default() -> Self {
        Self {
            url: None,
            endpoint: None,
            region: None,
            credentials_file: None,
            instance_credentials: false,
            ca_file: None,
            interval: Period::secs(60),
            object_size: Size::mib(16),
            restore_window: Period::secs(7 * 86_400),
            proof_interval: Period::secs(600),
        }
    }
}

impl ArchiveConfig {
    /// Calls `expect` with each condition, its option, and the message for a violation.
    pub(crate) fn validate(&self, expect: &mut impl FnMut(bool, &str, &str)) {
        // URLs are shown in logs and in the API, so they must not contain credentials.
        let has_scheme = |url: &Option<String>, scheme: &str| {
            let rest = url.as_deref().and_then(|url| url.strip_prefix(scheme)).unwrap_or_default();
            !rest.is_empty() && !rest.starts_with('/') && !rest.contains(['@', '?', '#'])
        };
        let is_s3 = has_scheme(&self.url, "s3://");
        let is_valid = self.url.is_none() || is_s3 || has_scheme(&self.url, "file:///");
        expect(is_valid, "archive.url", "expected s3://BUCKET/PREFIX or file:///DIRECTORY, without '@', '?' or '#'");
        let is_plaintext = has_scheme(&self.endpoint, "http://");
        expect(
            self.endpoint.is_none() || is_plaintext || has_scheme(&self.endpoint, "https://"),
            "archive.endpoint",
            "expected an https:// or http:// URL without credentials",
        );
        for (is_set, key) in [
            (self.endpoint.is_some(), "archive.endpoint"),
            (self.region.is_some(), "archive.region"),
            (self.credentials_file.is_some(), "archive.credentials-file"),
            (self.instance_credentials, "archive.instance-credentials"),
            (self.ca_file.is_some(), "archive.ca-file"),
        ] {
            expect(!is_set || is_s3 || !is_valid, key, "expected an s3:// URL in archive.url as well");
        }
        expect(self.ca_file.is_none() || !is_plaintext, "archive.ca-file", "expected an https:// archive.endpoint");
        expect(
            !self.instance_credentials || self.credentials_file.is_none(),
            "archive.instance-credentials",
            "expected false, since archive.credentials-file is set",
        );
        let intervals = Period::millis(100)..=Period::secs(86_400);
        expect(intervals.contains(&self.interval), "archive.interval", "expected 100ms to 1d");
        expect(intervals.contains(&self.proof_interval), "archive.proof-interval", "expected 100ms to 1d");
        expect((4 << 10..=32 << 20).contains(&self.object_size.get()), "archive.object-size", "expected 4KiB to 32MiB");
        let windows = Period::secs(1)..=Period::secs(36_500 * 86_400);
        expect(windows.contains(&self.restore_window), "archive.restore-window", "expected 1s to 36500d");
    }
}
