//! The internal exchanges between an upstream's exchange and a link's buffer.
//!
//! An *inlet* has all of the link's bindings, so that deleting it removes them. It is a tap (`warren_catalog::links`) if
//! the link needs one and the upstream supports it. Otherwise it is bound to the upstream's exchange, and has the name, type
//! and flags that RabbitMQ's link gives it.

use warren_amqp::{FieldTable, ShortStr, Value, exchange};
use warren_catalog::links::{PURPOSE, TAP_OF};

use super::headers::with;
use super::plan::{Federated, Naming};
use super::subscription::TapKind;

/// The type of RabbitMQ's federation plugin. It routes like a fanout exchange, but not messages that have made all their hops.
const FILTERING: &str = "x-federation-upstream";

/// The purpose of an inlet, which is the suffix of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slot {
    /// The permanent inlet.
    A,
    /// RabbitMQ alternates between `A` and this one. Warren 0.4.0 used it in the place of `Temporary`.
    B,
    /// Replaces the others while they are rebuilt.
    Temporary,
}

/// One of the exchanges between an upstream's exchange and a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Inlet {
    pub(super) tap: Option<TapKind>,
    pub(super) slot: Slot,
}

impl Inlet {
    /// All inlets that a buffer can have, the permanent ones first.
    pub(super) fn all() -> Vec<Self> {
        let of_slot = |slot| [None].into_iter().chain(TapKind::ALL.map(Some)).map(move |tap| Self { tap, slot });
        [Slot::A, Slot::B, Slot::Temporary].into_iter().flat_map(of_slot).collect()
    }

    /// An exchange cannot change its type, so each type of tap has its own name.
    pub(super) fn name(self, from: &Federated) -> ShortStr {
        let slot = match self.slot {
            Slot::A => 'A',
            Slot::B => 'B',
            Slot::Temporary => 'T',
        };
        ShortStr::truncated(&format!("{} {slot}{}", from.queue.name, self.tap.map_or("", |tap| &tap.name()[..1])))
    }

    /// Its declaration as a tap or a fanout exchange. It is deleted with its buffer, unless that has a former name: the flag
    /// is how [`super::buffer`] recognizes those.
    pub(super) fn declaration(self, from: &Federated) -> exchange::Declare {
        let arguments = FieldTable::from([(PURPOSE.0, Value::from(PURPOSE.1))]);
        exchange::Declare {
            exchange: self.name(from),
            kind: ShortStr::truncated(self.tap.unwrap_or(TapKind::Fanout).name()),
            durable: true,
            internal: true,
            auto_delete: from.naming != Naming::Former,
            arguments: match self.tap {
                Some(_) => with(&arguments, TAP_OF, Value::text(from.exchange.clone())),
                None => arguments,
            },
            ..Default::default()
        }
    }

    /// Its declaration for an upstream with RabbitMQ's federation plugin; `None` if the plugin makes no difference. The
    /// temporary inlet is always the same, because a link must be able to reuse one that its predecessor has left.
    pub(super) fn filtering_declaration(self, from: &Federated) -> Option<exchange::Declare> {
        let applies = self.tap.is_none() && self.slot != Slot::Temporary && from.naming != Naming::Former;
        let arguments = with(from.hop_filter.as_ref().filter(|_| applies)?, PURPOSE.0, Value::from(PURPOSE.1));
        Some(exchange::Declare { kind: ShortStr::truncated(FILTERING), arguments, ..self.declaration(from) })
    }
}
