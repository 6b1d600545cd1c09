//! Queues in memory. A message leaves its queue when it is delivered, and never returns.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use tokio::sync::Notify;
use warren_amqp::ShortStr;

/// Publishers pause at this many messages, so that they cannot outrun the consumers.
const MAX_LENGTH: usize = 1000;

pub(crate) struct Message {
    pub(crate) properties: Bytes,
    pub(crate) body: Bytes,
}

#[derive(Default)]
pub(crate) struct Queues(RefCell<HashMap<ShortStr, Rc<Queue>>>);

impl Queues {
    /// The queue with this name, which is created if necessary.
    pub(crate) fn get(&self, name: &ShortStr) -> Rc<Queue> {
        let create = |name: &ShortStr| Rc::new(Queue { name: name.clone(), ..Queue::default() });
        Rc::clone(self.0.borrow_mut().entry(name.detached()).or_insert_with_key(create))
    }

    pub(crate) fn delete(&self, name: &ShortStr) {
        self.0.borrow_mut().remove(name);
    }
}

#[derive(Default)]
pub(crate) struct Queue {
    pub(crate) name: ShortStr,
    messages: RefCell<VecDeque<Message>>,
    pushed: Notify,
    taken: Notify,
}

impl Queue {
    pub(crate) fn push(&self, message: Message) {
        self.messages.borrow_mut().push_back(message);
        self.pushed.notify_one();
    }

    /// Removes up to `limit` messages, and passes each to `deliver`.
    pub(crate) fn take(&self, limit: usize, deliver: impl FnMut(Message)) {
        let mut messages = self.messages.borrow_mut();
        let length = messages.len();
        messages.drain(..limit.min(length)).for_each(deliver);
        if length >= MAX_LENGTH && messages.len() < MAX_LENGTH {
            self.taken.notify_waiters();
        }
    }

    pub(crate) async fn wait_for_message(&self) {
        while self.messages.borrow().is_empty() {
            self.pushed.notified().await;
        }
    }

    pub(crate) async fn wait_for_space(&self) {
        while self.messages.borrow().len() >= MAX_LENGTH {
            self.taken.notified().await;
        }
    }
}
