//! The options of RabbitMQ's stream protocol.

use serde::{Deserialize, Serialize};

use crate::advertised::with_advertised_listeners;
use crate::{Period, Size};

with_advertised_listeners! {
    /// `[stream]`
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
    pub struct StreamConfig {
        /// The maximum size of a client's frame.
        pub frame_max: Size,
        /// The heartbeat timeout that is proposed to clients; 0s means none.
        pub heartbeat: Period,
    }
    defaults {
        frame_max: Size::mib(1),
        heartbeat: Period::secs(60),
    }
}
