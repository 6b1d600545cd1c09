//! Deliveries to a mirror's node refer to bodies in the log entries that the link has just carried.
//!
//! Both ends of a stream keep the same list of recent entries: the sender marks the entries to add, and decides when to
//! drop the oldest. A reference therefore always resolves, regardless of the state of the receiver's replica. Bodies
//! that are not in the list, such as those of a backlog, are sent inline.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_queue_messages::{QueueMessage, ToEntry};
use warren_types::QueueId;

use crate::messages::MessageError;
use crate::table::{Rows, Table};

/// The most bytes of entries that a sender may keep from one turn to the next.
pub(crate) const KEPT_BYTES: usize = 16 << 20;
/// The factor by which the entries of the current turn may exceed the limit.
const EXCESS: usize = 4;
/// A receiver refuses to keep more.
const MAX_BYTES: usize = EXCESS * KEPT_BYTES;

/// Calls `visit` for the body of each delivery.
fn for_each_body(
    message: &mut QueueMessage,
    mut visit: impl FnMut(&mut Bytes) -> Result<(), MessageError>,
) -> Result<(), MessageError> {
    match message {
        QueueMessage::ToEntry(_, ToEntry::Deliver { deliveries, .. }) => {
            deliveries.iter_mut().try_for_each(|delivery| visit(&mut delivery.message.body))
        }
        QueueMessage::ToEntry(_, ToEntry::Read { messages, .. }) => {
            messages.iter_mut().try_for_each(|(_, message)| visit(&mut message.body))
        }
        _ => Ok(()),
    }
}

/// The sender's list.
#[derive(Debug, Default)]
pub(crate) struct Sent {
    /// Oldest first, each with the period in which it was sent.
    entries: VecDeque<(Bytes, u64)>,
    bytes: usize,
    /// The bytes that are kept from one turn to the next.
    limit: usize,
    /// The number of entries that were ever dropped, which is also the number of the oldest.
    dropped: u64,
    /// The end address and number of each entry, by its start address. Bodies are slices of their entries.
    by_address: BTreeMap<usize, (usize, u64)>,
    /// The last period in which a queue sent deliveries.
    delivering: FxHashMap<QueueId, u64>,
    period: u64,
}

impl Sent {
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit: limit.min(KEPT_BYTES), ..Self::default() }
    }

    /// Starts a new period. Entries and queues expire at the end of the period after their own.
    pub(crate) fn tick(&mut self) {
        self.delivering.retain(|_, period| *period == self.period);
        self.period += 1;
    }

    /// Drops the oldest entries if they have expired or the list is too long, and returns their number.
    pub(crate) fn trim(&mut self) -> u32 {
        let mut count = 0;
        while let Some((entry, _)) =
            self.entries.pop_front_if(|(_, period)| self.bytes > self.limit || *period + 1 < self.period)
        {
            self.by_address.remove(&entry.as_ptr().addr());
            self.bytes -= entry.len();
            count += 1;
        }
        self.dropped += u64::from(count);
        count
    }

    /// Adds an entry if its queue has consumers at the other end. Returns whether it did.
    pub(crate) fn add(&mut self, queue: QueueId, entry: &Bytes) -> bool {
        let start = entry.as_ptr().addr();
        let is_wanted = self.delivering.contains_key(&queue) && self.bytes + entry.len() <= EXCESS * self.limit;
        if !is_wanted || self.by_address.contains_key(&start) {
            return false;
        }
        self.by_address.insert(start, (start + entry.len(), self.dropped + self.entries.len() as u64));
        self.entries.push_back((entry.clone(), self.period));
        self.bytes += entry.len();
        true
    }

    /// Empties the bodies that the receiver already has, and returns the table from which it restores them. Each
    /// delivery's row has the body's length, or 0 if the body is inline. A nonzero length is followed by the entry's
    /// index in the list and the body's offset in the entry. Returns `None` if all bodies are inline.
    pub(crate) fn replace_bodies(&mut self, queue: QueueId, message: &mut QueueMessage) -> Option<Bytes> {
        if !matches!(message, QueueMessage::ToEntry(_, ToEntry::Deliver { .. } | ToEntry::Read { .. })) {
            return None;
        }
        self.delivering.insert(queue, self.period);
        if self.entries.is_empty() {
            return None;
        }
        let mut table = Table::default();
        let mut is_used = false;
        let mut last = (0, 0, 0);
        let _ = for_each_body(message, |body| {
            let start = body.as_ptr().addr();
            let end = body.as_ptr().addr() + body.len();
            if !(last.0 <= start && end <= last.1)
                && let Some((entry, (entry_end, number))) = self.by_address.range(..=start).next_back()
            {
                last = (*entry, *entry_end, *number);
            }
            if last.0 <= start && end <= last.1 && !body.is_empty() {
                table.number(std::mem::take(body).len() as u64);
                table.number(last.2 - self.dropped);
                table.delta((start - last.0) as u64);
                is_used = true;
            } else {
                table.number(0);
            }
            Ok(())
        });
        is_used.then(|| table.finish())
    }
}

/// The receiver's list.
#[derive(Debug, Default)]
pub(crate) struct Received {
    entries: VecDeque<Bytes>,
    bytes: usize,
}

impl Received {
    pub(crate) fn drop_oldest(&mut self, count: u32) -> Result<(), MessageError> {
        for _ in 0..count {
            self.bytes -= self.entries.pop_front().ok_or(MessageError("drops an entry that was not kept"))?.len();
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, entry: Bytes) -> Result<(), MessageError> {
        self.bytes += entry.len();
        self.entries.push_back(entry);
        if self.bytes > MAX_BYTES { Err(MessageError("too many entries to keep")) } else { Ok(()) }
    }

    /// The inverse of [`Sent::replace_bodies`].
    pub(crate) fn restore_bodies(&self, table: &[u8], message: &mut QueueMessage) -> Result<(), MessageError> {
        if table.is_empty() {
            return Ok(());
        }
        let mut rows = Rows::new(table);
        for_each_body(message, |body| {
            let length: usize = rows.small()?;
            if length > 0 {
                let entry = self.entries.get(rows.small()?);
                let start = rows.delta()? as usize;
                let entry = entry.filter(|entry| start.saturating_add(length) <= entry.len());
                *body = entry.ok_or(MessageError("a body is not in a recent entry"))?.slice(start..start + length);
            }
            Ok(())
        })?;
        if rows.is_empty() { Ok(()) } else { Err(MessageError("more references than deliveries")) }
    }
}
