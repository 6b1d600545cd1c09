//! The features that RabbitMQ deprecates. Warren has all of them, unless the [rules](super::TopologyRules) deny them.

use serde::{Deserialize, Serialize};

use super::State;

/// A feature that an operator can deny.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeprecatedFeature {
    /// AMQP 1.0 addresses other than `/queues/…` and `/exchanges/…`.
    AmqpAddressV1,
    /// AMQP 1.0 stream filters whose value is not a described type.
    AmqpFilterSetBug,
    /// Policies with `ha-mode`.
    ClassicQueueMirroring,
    /// A prefetch limit for a whole channel.
    GlobalQos,
    /// The argument `x-queue-master-locator` and its policy key.
    QueueMasterLocator,
    /// Queues that are neither durable nor exclusive.
    TransientNonexclQueues,
}

impl DeprecatedFeature {
    /// All features.
    pub const ALL: [Self; 6] = [
        Self::AmqpAddressV1,
        Self::AmqpFilterSetBug,
        Self::ClassicQueueMirroring,
        Self::GlobalQos,
        Self::QueueMasterLocator,
        Self::TransientNonexclQueues,
    ];

    /// RabbitMQ's name for the feature, which is also the stored one.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AmqpAddressV1 => "amqp_address_v1",
            Self::AmqpFilterSetBug => "amqp_filter_set_bug",
            Self::ClassicQueueMirroring => "classic_queue_mirroring",
            Self::GlobalQos => "global_qos",
            Self::QueueMasterLocator => "queue_master_locator",
            Self::TransientNonexclQueues => "transient_nonexcl_queues",
        }
    }

    /// The error for a client that uses the denied feature. It is the beginning of RabbitMQ's.
    #[must_use]
    pub fn denial(self) -> String {
        let name = self.name();
        format!(
            "Feature `{name}` is deprecated.\nIts use is not permitted per the configuration (overriding the default, \
             which is permitted):\n    \"deprecated_features.permit.{name} = false\""
        )
    }
}

impl State {
    /// Whether clients may not use a feature. It reads the stored rules, so call it only if the feature is requested.
    #[must_use]
    pub fn denies(&self, feature: DeprecatedFeature) -> bool {
        self.topology_rules().denied_features.iter().any(|name| name == feature.name())
    }
}
