//! The tags of consumers that may have a queue to themselves, for operators.

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_queue::{Queue, Rules};
use warren_queue_messages::{ConsumerKey, ConsumerSpec};

use super::Leader;
use crate::step::SoleConsumer;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Tags(FxHashMap<ConsumerKey, String>);

impl Tags {
    /// Notes a consumer that has asked for the queue. Those that have left are forgotten now and then.
    pub(super) fn note(&mut self, spec: &ConsumerSpec, rules: &Rules, queue: &Queue<ConsumerKey>) {
        if spec.exclusive || rules.single_active {
            self.0.insert(spec.key, String::from_utf8_lossy(&spec.tag).into_owned());
        }
        if self.0.len() > 2 * queue.counts().consumers as usize {
            self.0.retain(|key, _| queue.is_attached(key));
        }
    }
}

impl Leader {
    /// The only consumer that gets messages, if the queue or that consumer wants it so.
    pub(crate) fn sole_consumer(&self) -> Option<Box<SoleConsumer>> {
        let key = self.queue.as_ref()?.sole_consumer()?;
        let tag = self.tags.0.get(&key)?.clone();
        Some(Box::new(SoleConsumer { key, tag, is_exclusive: !self.rules.single_active }))
    }
}
