//! The MQTT state stream of a virtual host: a hidden, key-compacted stream with sessions, wills and retained messages. It
//! belongs to a reserved internal exchange, so it is placed by the policies and deleted with the virtual host. Nothing is
//! routed to it, and clients cannot address it.

use warren_types::{Process, QueueId};

use super::State;
use super::command::{DeclareQueue, Owner};
use super::kinds::ExchangeKind;
use super::outcome::{Change, Outcome};
use super::queues::Queue;
use super::refusal::Refusal;
use super::topology::Exchange;
use super::value::{Arguments, Value};

/// The name of the stream and of its exchange.
pub const STATE_STREAM: &str = "amq.mqtt.state";

/// The start of the name of a shared subscription's queue.
pub const GROUP_PREFIX: &str = "mqtt-shared-";

/// How long the stream keeps the record of a deletion, in milliseconds. Every connection leaves such records.
pub const TOMBSTONE_RETENTION: u64 = 3_600_000;

impl Queue {
    /// Whether it is the MQTT state stream of its virtual host.
    #[must_use]
    pub fn is_mqtt_state_stream(&self) -> bool {
        self.hidden_queue_of.as_deref() == Some(STATE_STREAM)
    }
}

impl State {
    /// The MQTT state stream of a virtual host, once a client has needed it.
    #[must_use]
    pub fn mqtt_state_stream(&self, vhost: &str) -> Option<QueueId> {
        self.vhosts.get(vhost)?.exchanges.get(STATE_STREAM)?.hidden_queue
    }

    pub(super) fn declare_mqtt_state_stream(
        &mut self,
        vhost: &str,
        process: Process,
        live: &[Process],
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        if self.vhost(vhost)?.exchanges.contains_key(STATE_STREAM) {
            return Ok(Outcome::Done);
        }
        let declare = DeclareQueue {
            vhost: vhost.to_owned(),
            name: STATE_STREAM.to_owned(),
            server_named: true,
            durable: true,
            exclusive: false,
            auto_delete: false,
            arguments: Arguments::from([("x-queue-type".to_owned(), Value::text("stream"))]),
            owner: Owner { process, connection: 0 },
            live: live.to_vec(),
        };
        let hidden_queue = Some(self.make_queue(self.next_queue(), &declare, Some(STATE_STREAM), changes)?);
        // A fanout exchange neither fills nor replays its hidden queue, so a binding gives no access to the records.
        let exchange = Exchange { hidden_queue, internal: true, ..Exchange::new(ExchangeKind::Fanout) };
        if let Some(vhost) = self.vhosts.get_mut(vhost) {
            vhost.exchanges.insert(STATE_STREAM.to_owned(), exchange);
        }
        changes.push(Change::Exchange { vhost: vhost.to_owned(), name: STATE_STREAM.to_owned() });
        Ok(Outcome::Done)
    }
}
