//! The topics that a connection produces to or fetches from. A lookup in the catalog costs time for each partition of the
//! topic, even if the request names only one.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::watch;
use warren_broker::operations::Topic;
use warren_broker::ports::Broker;
use warren_kafka::Uuid;

use crate::error::Failure;

/// The maximum number of partitions in the cache.
const MAX_PARTITIONS: usize = 10_000;

/// The result of looking up a topic.
pub(crate) type Lookup = Arc<Result<Topic, Failure>>;

/// Detects changes of the catalog. A change is visible here before it is acknowledged to any client.
pub(crate) struct CatalogChanges(watch::Receiver<u64>);

impl CatalogChanges {
    pub(crate) fn of(broker: &dyn Broker) -> Self {
        Self(broker.catalog_changes())
    }

    /// Whether the catalog may have changed since the last call.
    pub(crate) fn take(&mut self) -> bool {
        let has_changed = self.0.has_changed().unwrap_or(true);
        if has_changed {
            self.0.mark_unchanged();
        }
        has_changed
    }
}

/// Existing topics by name or ID, until the catalog changes.
pub(crate) struct TopicCache {
    topics: HashMap<(String, Uuid), Lookup>,
    partitions: usize,
    catalog: CatalogChanges,
}

impl TopicCache {
    pub(crate) fn new(broker: &dyn Broker) -> Self {
        Self { topics: HashMap::new(), partitions: 0, catalog: CatalogChanges::of(broker) }
    }

    pub(crate) fn get(&mut self, key: &(String, Uuid)) -> Option<Lookup> {
        if self.catalog.take() {
            self.clear();
        }
        self.topics.get(key).cloned()
    }

    /// Adds the result of a lookup that was made after the last [`Self::get`].
    pub(crate) fn insert(&mut self, key: (String, Uuid), lookup: &Lookup) {
        let Ok(topic) = &**lookup else { return };
        if self.partitions + topic.partition_count() > MAX_PARTITIONS {
            self.clear();
        }
        self.partitions += topic.partition_count();
        self.topics.insert(key, Arc::clone(lookup));
    }

    pub(crate) fn clear(&mut self) {
        self.topics = HashMap::new();
        self.partitions = 0;
    }
}
