//! Consumes the body of a response as it arrives, without a buffer for all of it.

use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use object_store::{GetResult, GetResultPayload};

use crate::{BucketError, blocking};

/// Reads consecutive parts of these sizes, each into a buffer of its own. Parts that exceed the object are omitted.
pub(crate) async fn read_parts(stored: GetResult, sizes: &[u64]) -> Result<Vec<Bytes>, BucketError> {
    let start = stored.range.start;
    let mut end = stored.range.start;
    let is_present = |size: &u64| {
        end += size;
        end <= stored.range.end
    };
    let sizes: Vec<usize> = sizes.iter().copied().take_while(is_present).map(|size| size as usize).collect();
    let mut parts = Vec::with_capacity(sizes.len());
    match stored.payload {
        GetResultPayload::File(mut file, _) => {
            let read = move || -> io::Result<Vec<Bytes>> {
                file.seek(SeekFrom::Start(start))?;
                for size in sizes {
                    let mut part = vec![0; size];
                    file.read_exact(&mut part)?;
                    parts.push(part.into());
                }
                Ok(parts)
            };
            blocking(read).await?.map_err(BucketError::unavailable)
        }
        GetResultPayload::Stream(mut frames) => {
            let mut frame = Bytes::new();
            for size in sizes {
                let mut part = Vec::with_capacity(size);
                while part.len() < size {
                    if frame.is_empty() {
                        let next = frames.try_next().await?;
                        frame = next.ok_or_else(|| BucketError::unavailable("a response is incomplete"))?;
                    }
                    part.extend_from_slice(&frame.split_to(frame.len().min(size - part.len())));
                }
                parts.push(part.into());
            }
            drain(frames).await?;
            Ok(parts)
        }
    }
}

/// Compares an object of the right size with its parts, without holding a second copy.
pub(crate) async fn has_contents(stored: GetResult, parts: Vec<Bytes>) -> Result<bool, BucketError> {
    const BUFFER_BYTES: usize = 256 << 10;
    match stored.payload {
        GetResultPayload::File(mut file, _) => {
            let compare = move || -> io::Result<bool> {
                let mut buffer = vec![0; BUFFER_BYTES];
                for expected in parts.iter().flat_map(|part| part.chunks(BUFFER_BYTES)) {
                    file.read_exact(&mut buffer[..expected.len()])?;
                    if !buffer.starts_with(expected) {
                        return Ok(false);
                    }
                }
                Ok(true)
            };
            blocking(compare).await?.map_err(BucketError::unavailable)
        }
        GetResultPayload::Stream(mut frames) => {
            let mut frame = Bytes::new();
            for mut part in parts {
                while !part.is_empty() {
                    if frame.is_empty() {
                        let Some(next) = frames.try_next().await? else { return Ok(false) };
                        frame = next;
                    }
                    let common = part.len().min(frame.len());
                    if part.split_to(common) != frame.split_to(common) {
                        return Ok(false);
                    }
                }
            }
            drain(frames).await?;
            Ok(true)
        }
    }
}

/// A connection is reused only after the end of its response.
async fn drain(mut frames: BoxStream<'static, object_store::Result<Bytes>>) -> Result<(), BucketError> {
    while frames.try_next().await?.is_some() {}
    Ok(())
}
