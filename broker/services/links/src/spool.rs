//! Keeps the messages of a stalled run in unnamed files. Returning them to the source would also free their memory, but
//! would count against their delivery limit.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use warren_memory::{Pool, Reservation};

use super::ends::Delivery;

/// The size from which a new file is started. A file is freed with its last message.
const FILE_BYTES: u64 = 32 << 20;

/// The location of a message's properties, which its body follows.
#[derive(Debug)]
pub(super) struct Spooled {
    file: Arc<File>,
    offset: u64,
    properties_len: usize,
    space: Reservation,
}

impl Spooled {
    /// The size of the properties and the body, in bytes.
    pub(super) fn size(&self) -> usize {
        self.space.bytes()
    }
}

/// The files of one run.
pub(super) struct Spool {
    directory: PathBuf,
    file: Weak<File>,
    end: u64,
    /// Counts the bytes of the messages that still exist.
    space: Pool,
}

impl Spool {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, file: Weak::new(), end: 0, space: Pool::new(usize::MAX) }
    }

    /// The size of its messages in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.space.used()
    }

    /// Moves the contents of these messages to disk. An error leaves them unchanged.
    pub(super) async fn store(&mut self, mut deliveries: Vec<&mut Delivery>) -> io::Result<()> {
        deliveries.retain(|delivery| delivery.spooled.is_none());
        if deliveries.is_empty() {
            return Ok(());
        }
        let parts: Vec<Bytes> = deliveries.iter().flat_map(|it| [it.properties.clone(), it.body.clone()]).collect();
        let current = self.file.upgrade().filter(|_| self.end < FILE_BYTES);
        let start = if current.is_some() { self.end } else { 0 };
        let directory = self.directory.clone();
        let file = blocking(move || {
            let file = current.map_or_else(|| tempfile::tempfile_in(directory).map(Arc::new), Ok)?;
            let mut offset = start;
            for part in parts {
                file.write_all_at(&part, offset)?;
                offset += part.len() as u64;
            }
            Ok(file)
        })
        .await?;
        self.file = Arc::downgrade(&file);
        self.end = start;
        for delivery in deliveries {
            let space = self.space.charge(delivery.size() as usize);
            let spooled =
                Spooled { file: Arc::clone(&file), offset: self.end, properties_len: delivery.properties.len(), space };
            self.end += delivery.size();
            delivery.spooled = Some(Arc::new(spooled));
            delivery.properties = Bytes::new();
            delivery.body = Bytes::new();
            *delivery = delivery.detached();
        }
        Ok(())
    }
}

/// The message with its contents in memory.
pub(super) async fn load(mut delivery: Delivery) -> io::Result<Delivery> {
    let Some(spooled) = delivery.spooled.take() else { return Ok(delivery) };
    blocking(move || {
        let mut contents = vec![0; spooled.size()];
        spooled.file.read_exact_at(&mut contents, spooled.offset)?;
        delivery.body = contents.into();
        delivery.properties = delivery.body.split_to(spooled.properties_len);
        Ok(delivery)
    })
    .await
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    warren_tasks::spawn_blocking(work).await.map_err(io::Error::other)?
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_return_unchanged_and_free_their_file() {
        let message =
            |n: u8| Delivery { properties: vec![n; 3].into(), body: vec![!n; n.into()].into(), ..Delivery::default() };
        let mut messages = [10, 0, 30].map(message);
        let directory = tempfile::tempdir().unwrap();
        let mut broken = Spool::new(directory.path().join("missing"));
        assert!(broken.store(messages.iter_mut().collect()).await.is_err());

        let mut spool = Spool::new(directory.path().to_owned());
        spool.store(messages.iter_mut().take(1).collect()).await.unwrap();
        spool.store(messages.iter_mut().collect()).await.unwrap();
        assert_eq!(spool.bytes(), 49);
        for (spooled, original) in messages.into_iter().zip([10, 0, 30].map(message)) {
            assert!(spooled.body.is_empty() && spooled.size() == original.size());
            let loaded = load(spooled).await.unwrap();
            assert!(loaded.properties == original.properties && loaded.body == original.body);
        }
        assert!(spool.bytes() == 0 && spool.file.upgrade().is_none());
    }
}
