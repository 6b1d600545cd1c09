//! Tests the service with an in-memory cluster and a scripted store.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;
use warren_broker::storage::backup::{Note, Record, decode, take};
use warren_message::RemoteQueue;
use warren_service::testing::FakeCluster;
use warren_service::{BoxFuture, PeerError};
use warren_types::{NodeId, QueueId};

use crate::{BackupError, Backups, Chunks, Peers, QueueStore, RestoreRequest, RestoredRanges, Scope, Share};

/// A store whose snapshot consists of these notes.
struct Store(Vec<Note>);

fn encode(note: &Note) -> Bytes {
    let mut bytes = BytesMut::new();
    Record::Note(note.clone()).encode(&mut bytes);
    bytes.freeze()
}

impl QueueStore for Store {
    fn read(&self, _: Vec<QueueId>, _: Duration) -> mpsc::Receiver<Bytes> {
        let (sender, receiver) = mpsc::channel(8);
        self.0.iter().for_each(|note| sender.try_send(encode(note)).unwrap());
        receiver
    }

    fn restored(&self, _: QueueId, _: RemoteQueue) -> BoxFuture<'_, Option<Vec<Range<u64>>>> {
        Box::pin(async { Some(Vec::new()) })
    }
}

struct NoPeers;

impl Peers for NoPeers {
    fn read_share(&self, _: NodeId, _: &Share) -> Chunks {
        Box::pin(tokio_stream::once(Err(PeerError::Down)))
    }

    fn restored<'a>(&'a self, _: NodeId, _: &'a RestoreRequest) -> BoxFuture<'a, Result<RestoredRanges, PeerError>> {
        Box::pin(async { Err(PeerError::Down) })
    }
}

async fn service(notes: Vec<Note>) -> Backups {
    let cluster = Arc::new(FakeCluster::new());
    let definitions = r#"{"queues": [{"vhost": "/", "name": "q"}]}"#;
    warren_definitions::load(&*cluster, definitions.to_owned()).await.unwrap();
    Backups::new(cluster, Arc::new(Store(notes)))
}

async fn last_record(notes: Vec<Note>) -> Result<Record, BackupError> {
    let mut chunks = service(notes).await.save(Scope::default(), "guest", &NoPeers).await?;
    let mut buffer = BytesMut::new();
    while let Some(chunk) = chunks.recv().await {
        buffer.extend_from_slice(&chunk);
    }
    Ok(decode(std::iter::from_fn(|| take(&mut buffer).unwrap()).last().unwrap()).unwrap())
}

#[tokio::test]
async fn a_backup_is_complete_only_if_every_node_finishes() {
    assert!(matches!(last_record(vec![Note::Begun, Note::Over]).await, Ok(Record::Note(Note::Over))));
    assert!(matches!(last_record(vec![Note::Begun]).await, Ok(Record::Note(Note::Broken(_)))));
    let error = last_record(Vec::new()).await.unwrap_err();
    assert_eq!(error.to_string(), "cannot take a backup: here did not start reading its queues");
}

#[tokio::test]
async fn a_restore_rejects_unknown_queues_and_malformed_input() {
    let backups = service(Vec::new()).await;
    let request =
        |name: &str| RestoreRequest { vhost: "/".to_owned(), name: name.to_owned(), cluster: 2, queue: QueueId(1) };
    assert!(matches!(backups.restore(&request("x"), &NoPeers).await, Err(BackupError::UnknownQueue { .. })));

    let note = encode(&Note::Over);
    let mut restore = backups.restore(&request("q"), &NoPeers).await.unwrap();
    assert!(matches!(restore.feed(&note).await, Err(BackupError::NotAMessage)));

    let mut restore = backups.restore(&request("q"), &NoPeers).await.unwrap();
    assert!(restore.feed(&note[..note.len() - 1]).await.unwrap());
    assert!(matches!(restore.finish().await, Err(BackupError::Truncated)));
}
