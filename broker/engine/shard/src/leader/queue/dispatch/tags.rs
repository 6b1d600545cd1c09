//! The tags of exclusive and single active consumers, for operators.

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_queue::{Queue, Rules};
use warren_queue_messages::{ConsumerKey, ConsumerSpec};

use crate::leader::queue::Shared;
use crate::step::SoleConsumer;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::leader::queue) struct Tags(FxHashMap<ConsumerKey, String>);

impl Tags {
    /// Records a new consumer's tag. Those of detached consumers are removed in batches.
    pub(super) fn note(&mut self, spec: &ConsumerSpec, rules: &Rules, queue: &Queue<ConsumerKey>) {
        if spec.exclusive || rules.single_active {
            self.0.insert(spec.key, String::from_utf8_lossy(&spec.tag).into_owned());
        }
        if self.0.len() > 2 * queue.consumer_count() as usize {
            self.0.retain(|key, _| queue.is_attached(key));
        }
    }

    /// The exclusive or single active consumer.
    pub(crate) fn sole_consumer(&self, shared: &Shared) -> Option<Box<SoleConsumer>> {
        let key = shared.queue.sole_consumer()?;
        let tag = self.0.get(&key)?.clone();
        Some(Box::new(SoleConsumer { key, tag, is_exclusive: !shared.rules.single_active }))
    }
}
