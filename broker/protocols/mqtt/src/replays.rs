//! The retained messages that new subscriptions have yet to receive. One filter is looked up at a time.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_mqtt_state::Retained;

/// The bytes of topics and filters in an [`Unfinished`]. A position holds at most 1 MiB.
const MAX_SAVED: usize = 256 << 10;

/// A filter whose retained messages are sent, in the order of their topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replay {
    pub(crate) filter: String,
    /// The last topic that was taken.
    pub(crate) after: Option<Arc<str>>,
}

/// A retained message that the client has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unacknowledged {
    /// The packet identifier; `None` if the message was not sent yet.
    pub(crate) id: Option<u16>,
    pub(crate) topic: Arc<str>,
    pub(crate) qos: u8,
    pub(crate) identifier: Option<u32>,
    /// Whether `PUBREL` may have been sent.
    pub(crate) is_released: bool,
}

/// The deliveries of retained messages that the session's next connection completes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unfinished {
    pub(crate) messages: Vec<Unacknowledged>,
    pub(crate) replays: Vec<Replay>,
}

impl Unfinished {
    /// Takes as much as a position can hold.
    pub(crate) fn new<'a>(mut messages: Vec<Unacknowledged>, replays: impl Iterator<Item = &'a Replay>) -> Self {
        let mut size = 0;
        let mut fits = |bytes: usize| {
            size += bytes + 16;
            size <= MAX_SAVED
        };
        messages.retain(|message| fits(message.topic.len()));
        let bytes = |replay: &Replay| replay.filter.len() + replay.after.as_ref().map_or(0, |after| after.len());
        Self { messages, replays: replays.take_while(|replay| fits(bytes(replay))).cloned().collect() }
    }
}

#[derive(Default)]
pub(crate) struct Replays {
    pending: VecDeque<Replay>,
    /// The remaining messages of the first replay, last topic first; `None` until it is looked up.
    current: Option<Vec<Arc<Retained>>>,
}

impl Replays {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Replay> {
        self.pending.iter()
    }

    /// Adds a replay, unless an equal one has yet to begin.
    pub(crate) fn push(&mut self, replay: Replay) {
        if !self.pending.iter().skip(usize::from(self.current.is_some())).any(|pending| *pending == replay) {
            self.pending.push_back(replay);
        }
    }

    pub(crate) fn cancel(&mut self, filter: &str) {
        if self.pending.front().is_some_and(|first| first.filter == filter) {
            self.current = None;
        }
        self.pending.retain(|replay| replay.filter != filter);
    }

    /// Takes the next message, with its filter.
    pub(crate) fn next(&mut self, matching: impl Fn(&str) -> Vec<Arc<Retained>>) -> Option<(&str, Arc<Retained>)> {
        let retained = loop {
            let Replay { filter, after } = self.pending.front()?;
            let messages = self.current.get_or_insert_with(|| {
                let mut messages = matching(filter);
                messages.retain(|retained| after.as_ref().is_none_or(|after| retained.publication().topic > &**after));
                messages.sort_by_cached_key(|retained| Reverse(retained.publication().topic.to_owned()));
                messages
            });
            match messages.pop() {
                Some(retained) => break retained,
                None => (self.current, _) = (None, self.pending.pop_front()),
            }
            if self.pending.is_empty() {
                self.pending = VecDeque::new();
            }
        };
        let replay = self.pending.front_mut()?;
        replay.after = Some(retained.publication().topic.into());
        Some((&replay.filter, retained))
    }
}
