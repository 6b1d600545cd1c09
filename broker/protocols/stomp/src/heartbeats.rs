//! Heartbeats, whose interval STOMP negotiates in milliseconds for each direction.

use std::time::Duration;

use warren_client_layer::driver::HeartbeatIntervals;
use warren_convert::stomp::{HeaderError, number};

/// The shortest interval, in milliseconds.
const MIN_INTERVAL: u32 = 1000;

/// The negotiated intervals in milliseconds; 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Intervals {
    pub(crate) send: u32,
    pub(crate) receive: u32,
}

impl Intervals {
    /// Accepts the intervals of a client's `heart-beat` header, but none below the minimum.
    pub(crate) fn negotiate(header: Option<&[u8]>) -> Result<Self, HeaderError> {
        let mut parts = header.unwrap_or(b"0,0").splitn(2, |byte| *byte == b',');
        let mut next = || {
            let millis: u32 = number(b"heart-beat", parts.next().unwrap_or_default().trim_ascii())?;
            Ok(if millis == 0 { 0 } else { millis.max(MIN_INTERVAL) })
        };
        Ok(Self { receive: next()?, send: next()? })
    }
}

impl From<Intervals> for HeartbeatIntervals {
    fn from(Intervals { send, receive }: Intervals) -> Self {
        Self { send: Duration::from_millis(send.into()), receive: Duration::from_millis(receive.into()) }
    }
}
