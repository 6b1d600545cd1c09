//! Caches the queues that a connection's publishes reach, until routes or permissions change.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use rustc_hash::FxHashMap;
use warren_catalog::{ExchangeKind, Refusal, Resource, Verb};
use warren_convert::Incoming;
use warren_fields::ShortStr;
use warren_message::Message;
use warren_types::QueueId;

use super::{Access, OperationError};
use crate::delivery::mqtt::{Audience, Subscribers};
use crate::monitoring::counters::{ExchangeCounters, ExchangeStats};
use crate::ports::{Addressed, CatalogAccess, Route, Routing};

/// The maximum number of cached routes. When there are more, the cache is emptied.
const MAX_ROUTES: usize = 4096;

/// The cache of one connection.
pub struct RouteCache {
    routing: Arc<dyn Routing>,
    stats: Arc<ExchangeStats>,
    /// The routing table's generation when the cache was last emptied. It is read before any route
    /// is looked up, so that no outdated route stays.
    generation: u64,
    /// How often the cache was invalidated.
    renewals: u64,
    exchanges: FxHashMap<ShortStr, CachedExchange>,
    count: usize,
    /// Whether anything was published since the last [`RouteCache::flush_counters`].
    is_used: bool,
}

/// The cached permissions, routes and counts of an exchange.
struct CachedExchange {
    /// The node's counters for this exchange.
    counters: Arc<ExchangeCounters>,
    /// Messages published since they were last added to `counters`, and the queues that these reached.
    published: u64,
    routed: u64,
    reads_properties: bool,
    /// The user has topic permissions here, so each routing key must be checked.
    limits_topics: bool,
    by_key: FxHashMap<ShortStr, Targets>,
    /// The routes of MQTT messages. Topics that share a routing key can match different subscriptions.
    by_topic: FxHashMap<ShortStr, Targets>,
}

/// A [`Route`] that is cheap to clone.
pub(super) type Targets = (Arc<[QueueId]>, Audience);

impl RouteCache {
    /// An empty cache.
    #[must_use]
    pub fn new(routing: Arc<dyn Routing>, stats: Arc<ExchangeStats>) -> Self {
        let generation = routing.generation();
        let exchanges = FxHashMap::default();
        Self { routing, stats, generation, renewals: 0, exchanges, count: 0, is_used: false }
    }

    /// Adds the connection's counts to the node's. Once per turn is enough.
    pub fn flush_counters(&mut self) {
        if !std::mem::take(&mut self.is_used) {
            return;
        }
        for exchange in self.exchanges.values_mut().filter(|exchange| exchange.published > 0) {
            exchange.counters.published.fetch_add(std::mem::take(&mut exchange.published), Relaxed);
            exchange.counters.routed.fetch_add(std::mem::take(&mut exchange.routed), Relaxed);
        }
    }

    /// Empties the cache if routes have changed, and returns whether they have. Once per turn is
    /// enough, because a channel's own changes are answered in a later turn.
    pub fn refresh(&mut self) -> bool {
        let generation = self.routing.generation();
        let has_changed = generation != self.generation;
        if has_changed {
            self.generation = generation;
            self.renew();
        }
        has_changed
    }

    /// Empties the cache because the user's permissions may have changed.
    pub fn renew(&mut self) {
        self.renewals += 1;
        self.clear();
    }

    /// Changes whenever routes or permissions may have changed. Earlier checks are then outdated.
    #[inline]
    #[must_use]
    pub fn renewals(&self) -> u64 {
        self.renewals
    }

    /// Whether copies of the vhost's messages go to `amq.rabbitmq.trace`.
    #[must_use]
    pub fn is_traced(&self, vhost: &str) -> bool {
        self.routing.is_traced(vhost)
    }

    /// The destinations of a traced copy. Clients cannot publish to its exchange.
    #[must_use]
    pub fn of_copy(&self, vhost: &str, copy: &Message) -> Route {
        let exchange = std::str::from_utf8(&copy.exchange);
        let key = std::str::from_utf8(&copy.routing_key);
        let (Ok(exchange), Ok(key)) = (exchange, key) else { return Route::default() };
        self.routing
            .route_message(vhost, exchange, Addressed { keys: &[key], ..Addressed::default() })
            .unwrap_or_default()
    }

    /// The direct MQTT subscribers.
    #[must_use]
    pub fn subscribers(&self) -> &Subscribers {
        self.routing.subscribers()
    }

    fn clear(&mut self) {
        self.flush_counters();
        self.exchanges.clear();
        self.count = 0;
    }

    /// The destinations of a publish.
    ///
    /// # Errors
    /// The exchange does not exist or is internal, or the user may not publish to it.
    pub(super) fn find(
        &mut self,
        cluster: &dyn CatalogAccess,
        access: &Access,
        message: &impl Incoming,
    ) -> Result<Targets, OperationError> {
        let (exchange, routing_key) = message.address();
        let topic = message.topic();
        if !self.exchanges.contains_key(exchange) {
            self.add_exchange(cluster, access, exchange)?;
        }
        self.is_used = true;
        let mut cached = self.exchanges.get_mut(exchange);
        if let Some(cached) = &mut cached
            && let Some(targets) = match topic {
                None => cached.by_key.get(routing_key),
                Some(topic) => cached.by_topic.get(topic.as_bytes()),
            }
        {
            cached.published += 1;
            cached.routed += targets.0.len() as u64;
            return Ok(targets.clone());
        }
        let reads_properties = cached.as_ref().is_some_and(|cached| cached.reads_properties);
        if cached.as_ref().is_some_and(|cached| cached.limits_topics) {
            let whole_key = topic.map(warren_mqtt::topic::to_key);
            let key = whole_key.as_deref().unwrap_or(routing_key.as_str());
            access.check_topic(&cluster.catalog(), Verb::Write, exchange.as_str(), key)?;
        }
        if let Some(cached) = &mut cached {
            cached.published += 1;
        }
        let metadata = reads_properties.then(|| message.metadata());
        let message = Addressed { keys: &[routing_key.as_str()], topic, metadata: metadata.as_ref() };
        let targets = route(&*self.routing, access, exchange, message)?;
        if let Some(cached) = &mut cached {
            cached.routed += targets.0.len() as u64;
        }
        if let Some(cached) = cached.filter(|_| !reads_properties) {
            match topic.map(ShortStr::try_from) {
                None => cached.by_key.insert(routing_key.detached(), targets.clone()),
                Some(Ok(topic)) => cached.by_topic.insert(topic, targets.clone()),
                // Long topics are not cached, which bounds the size of the cache.
                Some(Err(_)) => return Ok(targets),
            };
            self.count += 1;
            if self.count > MAX_ROUTES {
                self.clear();
            }
        }
        Ok(targets)
    }

    /// The destinations of a publish with several routing keys. Call [`RouteCache::find`] first,
    /// which checks the permissions for the exchange and the first key.
    ///
    /// # Errors
    /// The user may not use one of the routing keys, or the exchange was deleted meanwhile.
    pub(super) fn find_all(
        &self,
        cluster: &dyn CatalogAccess,
        access: &Access,
        exchange: &ShortStr,
        message: Addressed<'_>,
    ) -> Result<Targets, OperationError> {
        // `find` may have emptied a full cache. The catalog then decides.
        if self.exchanges.get(exchange).is_none_or(|cached| cached.limits_topics) {
            let catalog = cluster.catalog();
            let name = exchange.as_str();
            if catalog.exchange(&access.vhost, name)?.kind == ExchangeKind::Topic {
                message.keys.iter().skip(1).try_for_each(|key| access.check_topic(&catalog, Verb::Write, name, key))?;
            }
        }
        route(&*self.routing, access, exchange, message)
    }

    fn add_exchange(
        &mut self,
        cluster: &dyn CatalogAccess,
        access: &Access,
        exchange: &ShortStr,
    ) -> Result<(), OperationError> {
        let name = exchange.as_str();
        let limits_topics = {
            let catalog = cluster.catalog();
            access.check_publish(&catalog, name)?.kind == ExchangeKind::Topic && access.limits_topics(&catalog, name)
        };
        let reads_properties = self.routing.reads_properties(&access.vhost, name);
        let counters = self.stats.of(&access.vhost, name);
        let (by_key, by_topic) = Default::default();
        let cached =
            CachedExchange { counters, published: 0, routed: 0, reads_properties, limits_topics, by_key, by_topic };
        self.exchanges.insert(exchange.detached(), cached);
        Ok(())
    }
}

fn route(
    routing: &dyn Routing,
    access: &Access,
    exchange: &ShortStr,
    message: Addressed<'_>,
) -> Result<Targets, OperationError> {
    let found = routing.route_message(&access.vhost, exchange.as_str(), message);
    let found = found.ok_or_else(|| Refusal::NotFound(Resource::exchange(&access.vhost, exchange.as_str())))?;
    Ok((found.queues.into(), found.audience))
}
