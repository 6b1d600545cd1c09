//! Heartbeats, whose interval STOMP negotiates in milliseconds for each direction.

use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior};
use warren_client_layer::connection::Heartbeat;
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

/// The direction whose timer has fired.
pub(crate) enum Direction {
    Send,
    Receive,
}

/// The timers of one connection. Each fires twice per interval.
pub(crate) struct Heartbeats {
    pub(crate) traffic: Heartbeat,
    send: Option<Interval>,
    receive: Option<Interval>,
}

impl Heartbeats {
    pub(crate) fn new(intervals: Intervals) -> Self {
        let timer = |millis: u32| {
            let period = Duration::from_millis(millis.into()) / 2;
            let mut timer = (millis > 0).then(|| tokio::time::interval_at(Instant::now() + period, period))?;
            timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
            Some(timer)
        };
        Self { traffic: Heartbeat::default(), send: timer(intervals.send), receive: timer(intervals.receive) }
    }

    /// Waits for a timer, or forever if there is none. Cancel safe.
    pub(crate) async fn tick(&mut self) -> Direction {
        std::future::poll_fn(|context| {
            let mut has_fired =
                |timer: &mut Option<Interval>| timer.as_mut().is_some_and(|timer| timer.poll_tick(context).is_ready());
            if has_fired(&mut self.send) {
                Direction::Send.into()
            } else if has_fired(&mut self.receive) {
                Direction::Receive.into()
            } else {
                std::task::Poll::Pending
            }
        })
        .await
    }
}
