//! The connections of each client ID, and the order in which the sweeper visits them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::connection::size;
use super::{Connection, Eviction, Standing, Step};
use crate::record::{Id, Key, Opened, Owner, Record};

/// The sessions of one virtual host.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    /// The connections of each client ID by ascending epoch. Only a takeover has several.
    clients: HashMap<Arc<str>, Vec<Connection>>,
    client_ids: HashMap<Id, Arc<str>>,
    /// The client IDs that need the sweeper, by time.
    agenda: BTreeSet<(u64, Arc<str>)>,
    /// The number of open connections of each owner that has any.
    open: BTreeMap<Owner, usize>,
    /// The records of connections that no longer have an opened record.
    orphans: BTreeSet<Key>,
    bytes: u64,
}

/// Takeovers come first, because a client waits for them.
fn due_at(connections: &[Connection]) -> Option<u64> {
    match connections {
        [] => None,
        [only] => only.due_at(),
        _ => Some(0),
    }
}

fn size_of_all(connections: &[Connection]) -> u64 {
    connections.iter().map(|connection| connection.size).sum()
}

fn open_owners(connections: &[Connection]) -> impl Iterator<Item = Owner> {
    connections.iter().filter(|it| it.ended_at().is_none()).map(|it| it.id.owner)
}

impl Sessions {
    pub(super) fn open(&mut self, connection: Connection) -> Option<Arc<str>> {
        self.insert(connection, |_| false)
    }

    /// Adds a connection before those of its client ID that are newer.
    pub(super) fn insert(&mut self, connection: Connection, is_newer: impl Fn(Id) -> bool) -> Option<Arc<str>> {
        // Snapshots repeat connections, and so does a restore into the same stream.
        if self.client_ids.contains_key(&connection.id) {
            return None;
        }
        let known = self.clients.get_key_value(&*connection.opened.client_id);
        let client_id = known.map_or_else(|| Arc::from(&*connection.opened.client_id), |(id, _)| Arc::clone(id));
        self.client_ids.insert(connection.id, Arc::clone(&client_id));
        connection.other_keys().for_each(|key| self.forget_orphan(&key));
        Some(self.change(client_id, |connections| {
            let index = connections.iter().position(|it| is_newer(it.id)).unwrap_or(connections.len());
            connections.insert(index, connection);
        }))
    }

    /// Applies the record with this key to its connection.
    pub(super) fn update(&mut self, id: Id, key: Key, update: impl FnOnce(&mut Connection)) -> Option<Arc<str>> {
        let Some(client_id) = self.client_ids.get(&id).cloned() else {
            self.orphans.insert(key);
            return None;
        };
        Some(self.change(client_id, |connections| _ = connections.iter_mut().find(|it| it.id == id).map(update)))
    }

    pub(super) fn remove(&mut self, id: Id) -> Option<Arc<str>> {
        let client_id = self.client_ids.remove(&id)?;
        let mut orphans = Vec::new();
        let client_id = self.change(client_id, |connections| {
            let Some(index) = connections.iter().position(|it| it.id == id) else { return };
            let removed = connections.remove(index);
            orphans.extend(removed.other_keys());
            if let Some(next) = connections.get_mut(index) {
                next.resumes = removed.is_continued_by(next);
                // A record from a backup or another site describes another copy of the queue.
                next.has_same_queue = next.resumes && index == 0 && removed.id.owner.lineage == next.id.owner.lineage;
                next.unsent = removed.ended.and_then(|(_, ended)| ended.unsent).filter(|_| next.has_same_queue);
            }
        });
        self.orphans.extend(orphans);
        Some(client_id)
    }

    pub(super) fn forget_orphan(&mut self, key: &Key) {
        self.orphans.remove(key);
    }

    /// Changes a client's connections, and keeps the indexes in step.
    fn change(&mut self, client_id: Arc<str>, change: impl FnOnce(&mut Vec<Connection>)) -> Arc<str> {
        let mut connections = self.clients.remove(&client_id).unwrap_or_else(|| Vec::with_capacity(1));
        if let Some(time) = due_at(&connections) {
            self.agenda.remove(&(time, Arc::clone(&client_id)));
        }
        open_owners(&connections).for_each(|owner| *self.open.entry(owner).or_insert(1) -= 1);
        self.bytes -= size_of_all(&connections);
        change(&mut connections);
        self.bytes += size_of_all(&connections);
        connections.iter_mut().for_each(Connection::release_will);
        open_owners(&connections).for_each(|owner| *self.open.entry(owner).or_default() += 1);
        self.open.retain(|_, count| *count > 0);
        self.agenda.extend(due_at(&connections).map(|time| (time, Arc::clone(&client_id))));
        if !connections.is_empty() {
            connections.shrink_to_fit();
            self.clients.insert(Arc::clone(&client_id), connections);
        }
        client_id
    }

    pub(super) fn orphans(&self) -> impl Iterator<Item = &Key> {
        self.orphans.iter()
    }

    /// The standing of each connection of a client.
    pub(crate) fn standings(&self, client_id: &str) -> impl Iterator<Item = (Id, Standing)> {
        let connections = self.clients.get(client_id).map_or(&[][..], Vec::as_slice);
        connections.iter().enumerate().map(|(index, connection)| {
            let standing = match connections.get(index + 1) {
                Some(next) if next.opened.user.is_none() => Standing::Evicted(Eviction::Deleted),
                Some(_) => Standing::Evicted(Eviction::TakenOver),
                None if connection.ended_at().is_some() => Standing::Evicted(Eviction::LeaseLost),
                None if index > 0 => Standing::Waiting,
                None => Standing::Admitted {
                    epoch: connection.epoch,
                    resumes: connection.resumes,
                    unsent: connection.unsent,
                    has_same_queue: connection.has_same_queue,
                },
            };
            (connection.id, standing)
        })
    }

    /// `None` if the connection is not in the state.
    pub(crate) fn standing(&self, id: Id) -> Option<Standing> {
        self.standings(self.client_ids.get(&id)?).find(|(other, _)| *other == id).map(|(_, standing)| standing)
    }

    /// The client's oldest connection, to which the session belongs until a takeover is complete.
    pub(crate) fn get(&self, client_id: &str) -> Option<&Connection> {
        self.clients.get(client_id)?.first()
    }

    /// [`Self::get`] for every client, in no order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.clients.values().filter_map(|connections| connections.first())
    }

    /// All connections. Those of one client ID are in order.
    pub(super) fn connections(&self) -> impl Iterator<Item = &Connection> {
        self.clients.values().flatten()
    }

    pub(crate) fn len(&self) -> usize {
        self.clients.len()
    }

    /// The bytes that count for the limit.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a connection may be opened under this limit in bytes. One that needs no more room than its predecessor may.
    pub(crate) fn has_room_for(&self, opened: &Opened, limit: u64) -> bool {
        let replaced = self.get(&opened.client_id).map_or(0, |connection| connection.size);
        let size = size(opened);
        size <= replaced || self.bytes - replaced + size <= limit
    }

    /// The owners of open connections, with the number of those.
    pub(crate) fn owners(&self) -> impl Iterator<Item = (Owner, usize)> {
        self.open.iter().map(|(owner, count)| (*owner, *count))
    }

    /// The records that end all open connections of dead owners.
    pub(crate) fn sweep_owners(&self, dead: &[Owner], now: u64) -> Vec<Record> {
        let is_lost = |it: &&Connection| it.ended_at().is_none() && dead.contains(&it.id.owner);
        self.clients.values().flatten().filter(is_lost).map(|connection| connection.sweep(now)).collect()
    }

    /// The steps that are due, except those of busy clients.
    pub(crate) fn steps<'a>(
        &'a self,
        now: u64,
        is_busy: &'a dyn Fn(&str) -> bool,
        is_live: &'a dyn Fn(Owner) -> bool,
    ) -> impl Iterator<Item = Step> {
        let due = self.agenda.iter().take_while(move |(time, _)| *time <= now);
        due.filter(|(_, client_id)| !is_busy(client_id)).filter_map(move |(_, client_id)| {
            let (first, rest) = self.clients.get(client_id)?.split_first()?;
            first.step(client_id, rest.first(), now, is_live)
        })
    }
}
