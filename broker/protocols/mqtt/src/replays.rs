//! The retained messages that new subscriptions have yet to receive. One filter is looked up at a time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use rustc_hash::FxHashSet;
use serde::{Deserialize, Serialize};
use warren_mqtt::{QoS, topic};
use warren_mqtt_state::{Pending, Retained};

/// The bytes of topics, filters and publications in an [`Unfinished`]. A position holds at most 1 MiB.
const MAX_SAVED: usize = 256 << 10;
/// Bounds the memory and the work of [`Replays::preserve`]: a kept byte and a compared filter each cost one unit.
const MAX_PRESERVING_COST: usize = 16 << 20;
/// The bytes that a preserved value costs in addition to its topic and its message.
const OVERHEAD: usize = 128;

/// A filter whose retained messages are sent, in the order of their topics.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
    /// The encoded publication that was sent. Without it, the topic's current value is resent. A position stores it
    /// separately, because earlier releases must be able to read the other fields.
    #[serde(skip)]
    pub(crate) publication: Option<Bytes>,
}

impl Unacknowledged {
    /// Whether the client may hold the packet identifier until it receives `PUBREL`.
    pub(crate) fn may_await_release(&self) -> bool {
        self.id.is_some() && self.qos == QoS::ExactlyOnce as u8
    }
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
        let replays = replays.take_while(|replay| fits(bytes(replay))).cloned().collect();
        // Publications get the remaining room, because a resend can do without them.
        let mut room = MAX_SAVED.saturating_sub(size);
        for message in &mut messages {
            message.publication.take_if(|publication| publication.len() > room);
            room -= message.publication.as_ref().map_or(0, Bytes::len);
        }
        Self { messages, replays }
    }
}

type Messages = Vec<Arc<Retained>>;

/// The values that topics had before the client's own later publishes; `None` if a topic had none.
type Preserved = BTreeMap<String, Option<Arc<Retained>>>;

/// The progress of the first replay.
#[derive(Default)]
enum Current {
    #[default]
    NotStarted,
    Searching(Pending<Messages>),
    /// The remaining messages, last topic first.
    Sending(Messages),
}

#[derive(Default)]
pub(crate) struct Replays {
    pending: VecDeque<(Replay, Preserved)>,
    current: Current,
    /// The accumulated cost of [`Self::preserve`] for the pending replays.
    preserving_cost: usize,
}

impl Replays {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Replay> {
        self.pending.iter().map(|(replay, _)| replay)
    }

    /// Adds distinct replays, except those of which an equal one has yet to begin.
    pub(crate) fn extend(&mut self, mut replays: Vec<Replay>) {
        let begun = usize::from(!matches!(self.current, Current::NotStarted));
        let unchanged = self.pending.iter().skip(begun).filter(|(_, preserved)| preserved.is_empty());
        let waiting: FxHashSet<&Replay> = unchanged.map(|(replay, _)| replay).collect();
        replays.retain(|replay| !waiting.contains(replay));
        if self.pending.is_empty() {
            self.preserving_cost = 0;
        }
        self.pending.extend(replays.into_iter().map(|replay| (replay, Preserved::new())));
    }

    /// Keeps a topic's value for the pending replays, before the client replaces it. The publish cannot wait for them
    /// instead, because they may need acknowledgements that follow it. Beyond the limit, they find the newer value.
    pub(crate) fn preserve(&mut self, name: &str, value: Option<&Arc<Retained>>) {
        let size = OVERHEAD + name.len() + value.map_or(0, |retained| retained.encoded.len());
        let searched = usize::from(matches!(self.current, Current::Sending(_)));
        for (replay, preserved) in self.pending.iter_mut().skip(searched) {
            if self.preserving_cost >= MAX_PRESERVING_COST {
                break;
            }
            self.preserving_cost += 1;
            if topic::matches(&replay.filter, name) && !preserved.contains_key(name) {
                self.preserving_cost += size;
                preserved.insert(name.to_owned(), value.cloned());
            }
        }
    }

    /// Cancels the replays of the filters that `is_kept` rejects.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        if self.pending.front().is_some_and(|(first, _)| !is_kept(&first.filter)) {
            self.current = Current::NotStarted;
        }
        self.pending.retain(|(replay, _)| is_kept(&replay.filter));
    }

    /// Ready when a search has ended.
    pub(crate) fn poll_search(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Current::Searching(search) = &mut self.current else { return Poll::Pending };
        search.as_mut().poll(cx).map(|mut messages| {
            if let Some((_, preserved)) = self.pending.front().filter(|(_, preserved)| !preserved.is_empty()) {
                messages.retain(|retained| !preserved.contains_key(retained.publication().topic));
                messages.extend(preserved.values().flatten().cloned());
                messages.sort_by(|a, b| a.publication().topic.cmp(b.publication().topic));
            }
            if let Some(after) = self.pending.front().and_then(|(replay, _)| replay.after.as_deref()) {
                messages.drain(..messages.partition_point(|retained| retained.publication().topic <= after));
            }
            messages.reverse();
            self.current = Current::Sending(messages);
        })
    }

    /// Takes the next message, with its filter. Also returns `None` while a search is running.
    pub(crate) fn next(&mut self, matching: impl Fn(&str) -> Pending<Messages>) -> Option<(&str, Arc<Retained>)> {
        let retained = loop {
            let filter = &self.pending.front()?.0.filter;
            match &mut self.current {
                Current::NotStarted => {
                    self.current = Current::Searching(matching(filter));
                    // Most searches end immediately. The session polls the others again before it waits.
                    _ = self.poll_search(&mut Context::from_waker(Waker::noop()));
                }
                Current::Searching(_) => return None,
                Current::Sending(messages) => match messages.pop() {
                    Some(retained) => break retained,
                    None => {
                        self.current = Current::NotStarted;
                        self.pending.pop_front();
                    }
                },
            }
            if self.pending.is_empty() {
                self.pending = VecDeque::new();
            }
        };
        let (replay, _) = self.pending.front_mut()?;
        replay.after = Some(retained.publication().topic.into());
        Some((&replay.filter, retained))
    }
}
