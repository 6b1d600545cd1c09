//! The wire form of a stream consumer's position and filter.

use bytes::Bytes;
use warren_queue_messages::{ReadFrom, Reading, StreamFilter, Subscriber};
use warren_types::Offset;

use crate::link::{self as wire, reading::From as WireFrom};
use crate::messages::MessageError;

pub(crate) fn reading_out(reading: Reading) -> wire::Reading {
    let from = match reading.from {
        ReadFrom::First => WireFrom::First(wire::Nothing {}),
        ReadFrom::Last => WireFrom::Last(wire::Nothing {}),
        ReadFrom::Next => WireFrom::Next(wire::Nothing {}),
        ReadFrom::Offset(offset) => WireFrom::Offset(offset.0),
        ReadFrom::Time(time) => WireFrom::Time(time),
    };
    let filter = reading.filter.map(|filter| wire::StreamFilter {
        values: filter.values.into_iter().collect(),
        match_unfiltered: filter.match_unfiltered,
    });
    let subscriber = reading.subscriber.map(|it| wire::Subscriber { group: it.group, partition: it.partition });
    wire::Reading { from: Some(from), unacked: reading.unacked, filter, subscriber }
}

pub(crate) fn reading_in(reading: wire::Reading) -> Result<Reading, MessageError> {
    let from = match reading.from.ok_or(MessageError("nowhere to read from"))? {
        WireFrom::First(_) => ReadFrom::First,
        WireFrom::Last(_) => ReadFrom::Last,
        WireFrom::Next(_) => ReadFrom::Next,
        WireFrom::Offset(offset) => ReadFrom::Offset(Offset(offset)),
        WireFrom::Time(time) => ReadFrom::Time(time),
    };
    let filter = reading.filter.map(|filter| {
        // Copies do not keep the frame's buffer alive.
        let values = filter.values.iter().map(|value| Bytes::copy_from_slice(value)).collect();
        Box::new(StreamFilter { values, match_unfiltered: filter.match_unfiltered })
    });
    let subscriber = reading
        .subscriber
        .map(|it| Box::new(Subscriber { group: Bytes::copy_from_slice(&it.group), partition: it.partition }));
    Ok(Reading { from, unacked: reading.unacked, filter, subscriber })
}
