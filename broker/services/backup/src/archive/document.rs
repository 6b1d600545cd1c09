//! The stored form of heads, manifests and markers: a line with the format and a digest, followed by JSON.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use warren_bucket::{Bucket, BucketError, Listed};

use super::unless_lost;

const FORMAT: &str = "warren-1";
/// Writers look for lost copies of their current documents once in this many rounds.
pub(super) const CHECK_ROUNDS: u64 = 10;

/// The first half of the SHA-256, in hexadecimal digits.
pub(super) fn digest(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn to_json(value: &impl Serialize) -> String {
    // The maps of these types have numbers or strings as keys, so this cannot fail.
    serde_json::to_string(value).unwrap_or_default()
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    let json = to_json(value);
    format!("{FORMAT} {}\n{json}", digest(json.as_bytes())).into()
}

pub(super) async fn get<T: DeserializeOwned>(bucket: &Bucket, key: &str) -> Result<T, BucketError> {
    decode(&bucket.get(key).await?).ok_or_else(|| BucketError::Damaged(key.to_owned()))
}

/// The keys of a document that is stored twice.
pub(super) fn copies(key: &str) -> [String; 2] {
    [key.to_owned(), format!("{key}.copy")]
}

/// Whether a sorted listing has both copies of a document.
pub(super) fn has_copies(listing: &[Listed], key: &str) -> bool {
    copies(key).iter().all(|key| listing.binary_search_by(|listed| listed.key.cmp(key)).is_ok())
}

pub(super) async fn put_twice(bucket: &Bucket, key: &str, contents: Bytes) -> Result<(), BucketError> {
    for key in copies(key) {
        bucket.put(&key, contents.clone()).await?;
    }
    Ok(())
}

/// Reads an intact copy of a document that never changes.
pub(super) async fn get_either<T: DeserializeOwned>(bucket: &Bucket, key: &str) -> Result<T, BucketError> {
    let [first, second] = copies(key);
    if let Some(document) = unless_lost(get(bucket, &first).await, drop)? {
        return Ok(document);
    }
    get(bucket, &second).await
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (header, json) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    let (format, expected_digest) = header.split_once(' ')?;
    if format != FORMAT || expected_digest != digest(json.as_bytes()) {
        return None;
    }
    serde_json::from_str(json).ok()
}
