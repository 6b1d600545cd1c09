//! Operations on untyped objects. Keys are relative to the bucket's URL, and every operation has a timeout.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStoreExt, PutPayload};
use warren_types::WallTime;

use crate::body::{has_contents, read_parts};
use crate::{Backend, Bucket, BucketError, blocking, directory};

/// The timeout of a request, without the time for its bytes at [`MIN_BYTES_PER_SECOND`].
const TIMEOUT: Duration = Duration::from_secs(15);
const MIN_BYTES_PER_SECOND: u64 = 256 << 10;
/// The size of the largest object that is read whole.
const MAX_OBJECT_BYTES: u64 = 1 << 30;
/// The size of the largest upload whose checksum is computed on a worker of the runtime.
const MAX_INLINE_CHECKSUM_BYTES: u64 = 256 << 10;
/// The number of keys that S3 lists or deletes in one request.
pub(crate) const PAGE: usize = 1000;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    /// Its key, including the listed directory.
    pub key: String,
    /// Its size in bytes.
    pub size: u64,
    /// When it was written, by the bucket's clock.
    pub modified: WallTime,
}

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    Put,
    Get,
    List,
    Delete,
}

impl Bucket {
    /// Writes an object, reads it back and compares it.
    ///
    /// # Errors
    /// The write could not be verified. The object may exist nevertheless, or appear later.
    pub async fn put(&self, key: &str, contents: Bytes) -> Result<(), BucketError> {
        self.put_parts(key, vec![contents]).await
    }

    pub(crate) async fn put_parts(&self, key: &str, parts: Vec<Bytes>) -> Result<(), BucketError> {
        self.write(key, parts.clone()).await?;
        self.verify(key, parts).await
    }

    pub(crate) async fn write(&self, key: &str, parts: Vec<Bytes>) -> Result<(), BucketError> {
        let path = path(key)?;
        let payload = PutPayload::from_iter(parts);
        let size = payload.content_length() as u64;
        let bucket = self.clone();
        let mut put = async move { timed(size, bucket.0.store.put(&path, payload)).await }.boxed();
        if matches!(self.0.backend, Backend::S3) && size > MAX_INLINE_CHECKSUM_BYTES {
            // The first poll computes the checksum.
            put = blocking(move || match (&mut put).now_or_never() {
                Some(result) => std::future::ready(result).boxed(),
                None => put,
            })
            .await?;
        }
        self.request(Operation::Put, put).await?;
        self.0.counters.lock().written_bytes += size;
        Ok(())
    }

    pub(crate) async fn verify(&self, key: &str, parts: Vec<Bytes>) -> Result<(), BucketError> {
        let path = path(key)?;
        let size = parts.iter().map(|part| part.len() as u64).sum();
        self.request(Operation::Get, async {
            let stored = timed(0, self.0.store.get(&path)).await?;
            let is_equal = stored.meta.size == size && timed(size, has_contents(stored, parts)).await?;
            if !is_equal {
                return Err(BucketError::Damaged(format!("{key} differs from what was written")));
            }
            Ok(())
        })
        .await
    }

    /// Reads a whole object.
    ///
    /// # Errors
    /// The object is missing or implausibly large, or the bucket is unavailable.
    pub async fn get(&self, key: &str) -> Result<Bytes, BucketError> {
        self.request(Operation::Get, async {
            let stored = timed(0, self.0.store.get(&path(key)?)).await?;
            if stored.meta.size > MAX_OBJECT_BYTES {
                return Err(BucketError::Damaged(format!("{key} has {} bytes", stored.meta.size)));
            }
            let contents = timed(stored.meta.size, stored.bytes()).await?;
            self.0.counters.lock().read_bytes += contents.len() as u64;
            Ok(contents)
        })
        .await
    }

    /// Reads consecutive parts of these sizes from the byte `start` on. A truncated object yields fewer parts.
    pub(crate) async fn get_parts(&self, key: &str, start: u64, sizes: &[u64]) -> Result<Vec<Bytes>, BucketError> {
        let path = path(key)?;
        let store = &self.0.store;
        let size = sizes.iter().sum::<u64>();
        let read = async {
            let stored = store.get_opts(&path, GetOptions::new().with_range(Some(start..start + size))).await;
            // A range beyond the end has no error of its own.
            let is_beyond = matches!(stored, Err(object_store::Error::Generic { .. }))
                && store.head(&path).await.is_ok_and(|object| object.size <= start);
            if is_beyond { Ok(Vec::new()) } else { read_parts(stored?, sizes).await }
        };
        let parts = self.request(Operation::Get, timed(size, read)).await?;
        self.0.counters.lock().read_bytes += sizes[..parts.len()].iter().sum::<u64>();
        Ok(parts)
    }

    /// All objects in a directory and its subdirectories, sorted by key.
    ///
    /// # Errors
    /// The bucket is unavailable.
    pub async fn list(&self, directory: &str) -> Result<Vec<Listed>, BucketError> {
        self.list_after(directory, "", usize::MAX).await
    }

    /// The first `limit` objects of [`Self::list`] whose keys are greater than `after`.
    ///
    /// # Errors
    /// The bucket is unavailable.
    pub async fn list_after(&self, directory: &str, after: &str, limit: usize) -> Result<Vec<Listed>, BucketError> {
        let is_sorted = !matches!(self.0.backend, Backend::Directory(_));
        let keep_first = |found: &mut Vec<Listed>| {
            found.sort_unstable();
            found.truncate(limit);
        };
        self.request(Operation::List, async {
            let mut objects = match after {
                "" => self.0.store.list(Some(&path(directory)?)),
                _ => self.0.store.list_with_offset(Some(&path(directory)?), &path(after)?),
            };
            let mut found = Vec::new();
            while !(is_sorted && found.len() >= limit)
                && let Some(object) = timed(0, objects.try_next()).await?
            {
                let key = String::from(object.location);
                if key.as_str() > after && key != directory::MARKER {
                    let millis = object.last_modified.timestamp_millis().try_into().unwrap_or(0);
                    found.push(Listed { key, size: object.size, modified: WallTime::from_millis(millis) });
                }
                if found.len() > limit.saturating_add(PAGE) {
                    keep_first(&mut found);
                }
            }
            keep_first(&mut found);
            Ok(found)
        })
        .await
    }

    /// The sorted names of a directory's subdirectories. The root is `""`. Some services list empty directories too.
    ///
    /// # Errors
    /// The bucket is unavailable.
    pub async fn directories(&self, directory: &str) -> Result<Vec<String>, BucketError> {
        // All pages share one timeout, which suffices for several 100,000 names.
        const MAX_LISTING_BYTES: u64 = 32 << 20;
        let path = path(directory)?;
        let listing = timed(MAX_LISTING_BYTES, self.0.store.list_with_delimiter(Some(&path)));
        let found = self.request(Operation::List, listing).await?.common_prefixes;
        let mut names: Vec<_> = found.iter().filter_map(Path::filename).map(str::to_owned).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Deletes objects. Absent ones are ignored.
    ///
    /// The bucket checks no precondition. The caller must have established that no reader and no restore needs the
    /// objects, including those of a copy of the cluster that uses the same bucket.
    ///
    /// # Errors
    /// The bucket is unavailable. Any of the objects may have been deleted.
    pub async fn delete(&self, keys: Vec<String>) -> Result<(), BucketError> {
        for page in keys.chunks(PAGE) {
            let paths: Vec<_> = page.iter().map(|key| path(key)).collect::<Result<_, _>>()?;
            self.request(Operation::Delete, async {
                let mut results = self.0.store.delete_stream(stream::iter(paths).map(Ok).boxed());
                loop {
                    // `object_store` panics if the response names a key that was not in the request.
                    let next = AssertUnwindSafe(warren_tasks::isolated(timed(0, results.try_next())));
                    let Ok(result) = next.catch_unwind().await else {
                        return Err(BucketError::unavailable("the response to a deletion is invalid"));
                    };
                    match result {
                        Ok(Some(_)) | Err(BucketError::Missing(_)) => {}
                        Ok(None) => return Ok(()),
                        Err(error) => return Err(error),
                    }
                }
            })
            .await?;
        }
        Ok(())
    }

    /// Counts an operation, and accepts its result only if the bucket was present before and after it.
    async fn request<T>(
        &self,
        operation: Operation,
        work: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, BucketError> {
        let check = || async move {
            match &self.0.backend {
                Backend::Directory(directory) => timed(0, directory.check(operation == Operation::Put)).await,
                Backend::Memory { is_reachable } if !is_reachable() => Err(BucketError::unavailable("injected fault")),
                Backend::Memory { .. } | Backend::S3 => Ok(()),
            }
        };
        let checked = Box::pin(async {
            check().await?;
            let result = work.await;
            check().await.and(result)
        });
        let result = checked.await;
        let counters = &mut *self.0.counters.lock();
        match operation {
            Operation::Put => counters.puts += 1,
            Operation::Get => counters.gets += 1,
            Operation::List => counters.lists += 1,
            Operation::Delete => counters.deletes += 1,
        }
        if let Err(BucketError::Damaged(_) | BucketError::Unavailable(_)) = &result {
            counters.errors += 1;
        }
        result
    }
}

impl From<object_store::Error> for BucketError {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
        match error {
            // The HTTP client passes on no other 404 than `ErrorCode::NoSuchKey`.
            NotFound { path, .. } => Self::Missing(path),
            // The source has the URL. The path of a failed deletion consists of up to 1,000 keys.
            PermissionDenied { source, .. } | Unauthenticated { source, .. } => Self::unavailable(source),
            error => Self::unavailable(error),
        }
    }
}

fn path(key: &str) -> Result<Path, BucketError> {
    Path::parse(key).map_err(BucketError::unavailable)
}

/// Limits the time of a step that transfers this many bytes.
async fn timed<T, E: Into<BucketError>>(
    bytes: u64,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, BucketError> {
    let limit = TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
    match tokio::time::timeout(limit, step).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(BucketError::Unavailable(format!("a request timed out after {limit:?}"))),
    }
}
