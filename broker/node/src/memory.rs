//! Derives the node's memory budget from its limit, and sizes the buffers of its parts.

use parking_lot::Mutex;
use warren_broker::peer::Links;
use warren_broker::storage::spool::Spool;
use warren_config::{AlarmConfig, Config};
use warren_memory::{Budget, Purpose, Reservation};

use crate::alarms;

/// Each shard may exceed its shares by one message, so a node has at most one shard for this many bytes of its budget.
const BYTES_PER_SHARD: usize = 96 << 20;

/// The state of an unacknowledged message on its leader and its consumer's node, including the tables' spare capacity.
const BYTES_PER_UNACKED: usize = 256;

/// The state of a publisher's session in one queue: on its entry node, and in both session tables of the leader.
const BYTES_PER_SESSION: usize = 1024;

/// Creates the spool for the output of slow clients. It leaves the free space that the disk alarm protects.
pub(super) fn spool(config: &Config, budget: &Budget) -> Spool {
    let min_free = alarms::measure(&config.alarms, &config.node.data).disk_free_limit;
    Spool::new(budget.pool(Purpose::Output).clone(), &config.node.data, min_free)
}

/// Creates the budget. It equals the watermark at the start, but a watermark above the default does not raise it: the
/// rest of the limit is for the state of queues and connections, the allocator, and messages that exceed their share.
pub(super) fn budget(config: &Config) -> Budget {
    let total = alarms::memory("self").unwrap_or(u64::MAX);
    let configured = config.alarms.memory_high_watermark.of(total);
    let default = AlarmConfig::default().memory_high_watermark.of(total);
    Budget::new(usize::try_from(configured.min(default)).unwrap_or(usize::MAX))
}

/// The most shards that a node has by default.
pub(super) fn max_shards(memory: &Budget) -> usize {
    (memory.limit() / BYTES_PER_SHARD).max(1)
}

/// Lowers a shard's limits, so that `count` shards fit into the budget.
pub(super) fn fit_shards(settings: warren_shard::Settings, count: usize, memory: &Budget) -> warren_shard::Settings {
    let share = |purpose| memory.pool(purpose).limit() / count;
    warren_shard::Settings {
        shard_cache: settings.shard_cache.min(share(Purpose::Caches)),
        shard_tails: settings.shard_tails.min(share(Purpose::Tails)),
        shard_copies: settings.shard_copies.min(share(Purpose::Copies)),
        shard_unacked: (memory.limit() / 2 / count / BYTES_PER_UNACKED) as u64,
        shard_idle_sessions: memory.limit() / 8 / count / BYTES_PER_SESSION,
        burst_bytes: settings.burst_bytes.min(share(Purpose::Deliveries)),
        ..settings
    }
}

/// The bytes that MQTT's sessions and retained messages may take, in all virtual hosts together.
pub(super) fn mqtt_state_bytes(memory: &Budget) -> usize {
    memory.limit() / 2
}

/// Trades speed for memory in the store's allocator, if the blocks that it retains would matter.
pub(super) fn fit_allocator(memory: &Budget) {
    const SMALL_BUDGET_BYTES: usize = 1 << 30;
    if memory.limit() <= SMALL_BUDGET_BYTES {
        warren_allocator::return_large_blocks();
    }
}

/// Lowers the store's limits, so that it fits into the budget.
pub(super) fn fit_store(options: warren_store::Options, memory: &Budget) -> warren_store::Options {
    let quarter = memory.pool(Purpose::Store).limit() / 4;
    warren_store::Options {
        memtable_bytes: options.memtable_bytes.min(quarter),
        all_memtables_bytes: options.all_memtables_bytes.min(3 * quarter),
        cache_bytes: options.cache_bytes.min(quarter),
        ..options
    }
}

/// Accounts for the buffers that are sized from the budget, and do not reserve from it.
pub(super) struct SizedBuffers {
    _store: Reservation,
    send_queues: Mutex<Reservation>,
}

impl SizedBuffers {
    pub(super) fn new(config: &Config, memory: &Budget) -> Self {
        let store = fit_store(warren_store::Options::new(&config.node.name), memory);
        Self {
            _store: memory.pool(Purpose::Store).charge(store.all_memtables_bytes + store.cache_bytes),
            send_queues: Mutex::new(memory.pool(Purpose::Peers).charge(0)),
        }
    }

    /// Updates the budget for a report.
    pub(super) fn measure(&self, links: &Links) {
        self.send_queues.lock().resize(links.view().iter().map(|link| link.waiting).sum());
    }
}

/// A size limit in the configuration that allows more than the node's memory can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OversizedLimit {
    /// The option's name.
    pub option: &'static str,
    /// The largest suitable value, in bytes.
    pub advised: u64,
}

/// The limits that are too high for a node with `total` bytes of memory. The budget cannot enforce them: one message of any
/// size passes each pool, and the retained messages of one virtual host would displace all other state of MQTT.
#[must_use]
pub fn oversized_limits(config: &Config, total: u64) -> Vec<OversizedLimit> {
    let mut limits = Vec::new();
    if config.amqp.max_message_size.get() > total / 16 {
        limits.push(OversizedLimit { option: "amqp.max-message-size", advised: total / 16 });
    }
    let listeners = [config.mqtt.listen, config.mqtt.tls_listen, config.web_mqtt.listen, config.web_mqtt.tls_listen];
    if listeners.iter().any(Option::is_some) && config.mqtt.max_retained_size.get() > total / 8 {
        limits.push(OversizedLimit { option: "mqtt.max-retained-size", advised: total / 8 });
    }
    limits
}

/// Logs the [`oversized_limits`] of this process.
pub(super) fn log_oversized_limits(config: &Config) {
    let Some(total) = alarms::memory("self") else { return };
    for OversizedLimit { option, advised } in oversized_limits(config, total) {
        tracing::warn!(
            option,
            advised_bytes = advised,
            memory_bytes = total,
            "a size limit is too high for the node's memory"
        );
    }
}
