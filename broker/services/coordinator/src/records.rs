//! The table in a coordinator stream. A record is a named position: the name is a kind and an ID, the metadata is the
//! encoded state, and the offset is a version. Versions are random, so they do not repeat after a deletion.

use std::collections::HashMap;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use warren_kafka::ErrorCode;
use warren_types::QueueId;

use crate::group::{Group, GroupSummary};
use crate::ports::{Cluster, Failure, Position};
use crate::transaction::Transaction;

/// The first byte of an encoded state. A change of any stored field needs a new value, and a new catalog version.
const FORMAT: u8 = 1;

/// State that is stored under an ID.
pub(crate) trait Record: Serialize + DeserializeOwned {
    /// The first byte of its name.
    const KIND: u8;
    /// The kind of object that its ID names, for use in messages.
    const NOUN: &str;
}

impl Record for Group {
    const KIND: u8 = b'g';
    const NOUN: &str = "group";
}

impl Record for Transaction {
    const KIND: u8 = b't';
    const NOUN: &str = "transactional ID";
}

pub(crate) struct Stored<T> {
    pub(crate) state: T,
    pub(crate) version: u64,
    /// When it was written, in milliseconds since 1970.
    pub(crate) time: u64,
}

/// A summary of each record of one kind, by ID.
pub(crate) type Summaries<S> = HashMap<String, Stored<Option<S>>>;

/// The table of one virtual host.
#[derive(Clone, Copy)]
pub(crate) struct Records<'a> {
    pub(crate) cluster: &'a dyn Cluster,
    pub(crate) stream: QueueId,
}

/// The group that a position of a coordinator stream stores, if it stores one.
#[must_use]
pub fn stored_group(name: &[u8], metadata: &[u8]) -> Option<GroupSummary> {
    let id = id_of::<Group>(name)?;
    Some(decode::<Group>(metadata)?.summary(id))
}

/// A version for a record.
pub(crate) fn new_version() -> u64 {
    rand::random::<u64>() >> 2
}

fn name_of<T: Record>(id: &str) -> Bytes {
    [&[T::KIND], id.as_bytes()].concat().into()
}

fn id_of<T: Record>(name: &[u8]) -> Option<&str> {
    std::str::from_utf8(name.strip_prefix(&[T::KIND])?).ok()
}

fn decode<T: Record>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
}

/// Clients react to any failure of the coordinator stream by finding the coordinator again.
const fn unavailable(_: Failure) -> ErrorCode {
    ErrorCode::COORDINATOR_NOT_AVAILABLE
}

impl Records<'_> {
    fn stored<T: Record>(self, id: &str, position: &Position) -> Result<Stored<T>, ErrorCode> {
        let Some(state) = decode(&position.metadata) else {
            let text = format!("the Kafka coordinator cannot decode the record of {} '{id}'", T::NOUN);
            self.cluster.report_unreadable(self.stream, text);
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        };
        Ok(Stored { state, version: position.offset, time: position.time })
    }

    pub(crate) async fn read<T: Record>(self, id: &str) -> Result<Option<Stored<T>>, ErrorCode> {
        let found = self.cluster.position(self.stream, name_of::<T>(id)).await.map_err(unavailable)?;
        found.map(|position| self.stored(id, &position)).transpose()
    }

    pub(crate) async fn version<T: Record>(self, id: &str) -> Result<Option<u64>, ErrorCode> {
        let found = self.cluster.position(self.stream, name_of::<T>(id)).await.map_err(unavailable)?;
        Ok(found.map(|position| position.offset))
    }

    /// All readable records of one kind, with their IDs.
    pub(crate) async fn list<T: Record>(self) -> Result<Vec<(String, Stored<T>)>, ErrorCode> {
        let all = self.cluster.positions(self.stream, name_of::<T>("")).await.map_err(unavailable)?;
        let mut records = Vec::with_capacity(all.len());
        for (name, position) in &all {
            records.extend(id_of::<T>(name).and_then(|id| Some((id.to_owned(), self.stored(id, position).ok()?))));
            tokio::task::consume_budget().await;
        }
        Ok(records)
    }

    /// Brings summaries up to date. Only records that have changed are decoded. An unreadable record has no summary.
    pub(crate) async fn summarize<T: Record, S>(
        self,
        summaries: &mut Summaries<S>,
        summarize: impl Fn(&T) -> S,
    ) -> Result<(), ErrorCode> {
        let all = self.cluster.positions(self.stream, name_of::<T>("")).await.map_err(unavailable)?;
        let mut previous = std::mem::replace(summaries, HashMap::with_capacity(all.len()));
        for (name, position) in &all {
            let Some(id) = id_of::<T>(name) else { continue };
            let unchanged = previous.remove_entry(id).filter(|(_, known)| known.version == position.offset);
            summaries.extend([unchanged.unwrap_or_else(|| {
                let state = self.stored(id, position).ok().map(|stored| summarize(&stored.state));
                (id.to_owned(), Stored { state, version: position.offset, time: position.time })
            })]);
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    /// Replaces the record of the `expected` version, or creates one. Returns the new version, or `None` if the
    /// record has another version. A creation needs [`Coordinator::make_room`](crate::Coordinator::make_room) first.
    pub(crate) async fn write<T: Record>(
        self,
        id: &str,
        expected: Option<u64>,
        state: &T,
    ) -> Result<Option<u64>, ErrorCode> {
        let metadata = postcard::to_extend(state, vec![FORMAT]).map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
        let version = new_version();
        let new = Position { offset: version, metadata: metadata.into(), ..Position::default() };
        let swap = self.cluster.swap(self.stream, name_of::<T>(id), expected, Some(new));
        Ok(swap.await.map_err(unavailable)?.then_some(version))
    }

    /// Deletes the record of this version. Returns `false` if the record has another version.
    pub(crate) async fn delete<T: Record>(self, id: &str, version: u64) -> Result<bool, ErrorCode> {
        self.cluster.swap(self.stream, name_of::<T>(id), Some(version), None).await.map_err(unavailable)
    }

    /// As [`Cluster::totals`].
    pub(crate) async fn totals(self) -> Result<Option<(u64, u64)>, ErrorCode> {
        self.cluster.totals(self.stream).await.map_err(unavailable)
    }
}
