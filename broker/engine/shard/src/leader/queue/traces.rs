//! Records the events of messages in a queue whose policy traces them.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_replication::record;
use warren_types::{Assignment, Offset, Session};

use crate::step::{Trace, TraceEvent};

/// The traces of one turn.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Traces {
    is_on: bool,
    notes: Vec<Trace>,
}

fn id(message: &Message) -> Option<Bytes> {
    // Copied, so that the trace does not keep a whole log entry in memory.
    let id = message.envelope().id?;
    Some(Bytes::copy_from_slice(&id))
}

impl Traces {
    /// Enables or disables tracing.
    pub(super) fn turn_on(&mut self, is_on: bool) {
        self.is_on = is_on;
    }

    pub(super) const fn is_on(&self) -> bool {
        self.is_on
    }

    /// These messages were received from a publisher.
    pub(super) fn received(&mut self, session: Session, messages: &[(u64, Message)]) {
        if self.is_on {
            let trace = |message| Trace { offsets: 0..0, id: id(message), event: TraceEvent::Received(session) };
            self.notes.extend(messages.iter().map(|(_, message)| trace(message)));
        }
    }

    /// The messages of an entry are committed.
    pub(super) fn kept(&mut self, entry: &Bytes, assignment: &Arc<Assignment>) {
        if self.is_on {
            for (offset, message) in record::messages(entry).unwrap_or_default() {
                let offsets = only(offset);
                let event = TraceEvent::Kept(Arc::clone(assignment));
                self.notes.push(Trace { offsets, id: id(&message), event });
            }
        }
    }

    /// A message is delivered.
    pub(super) fn delivered(&mut self, offset: Offset, message: &Message, event: TraceEvent) {
        if self.is_on {
            self.notes.push(Trace { offsets: only(offset), id: id(message), event });
        }
    }

    /// Records one event for all these messages.
    pub(super) fn all(&mut self, offsets: impl IntoIterator<Item = Range<u64>>, event: &TraceEvent) {
        if self.is_on {
            let trace = |offsets| Trace { offsets, id: None, event: event.clone() };
            self.notes.extend(offsets.into_iter().map(trace));
        }
    }

    /// Takes the traces since the last call.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = Trace> {
        self.notes.drain(..)
    }
}

/// One message as a range.
pub(super) fn only(offset: Offset) -> Range<u64> {
    offset.0..offset.0 + 1
}
