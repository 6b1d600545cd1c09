//! The coordinator stream of a virtual host: a hidden stream that stores the state of Kafka's groups and
//! transactions. Its leader's node is the coordinator. It belongs to a reserved internal exchange, so it is
//! placed by the policies and deleted with the virtual host, and clients cannot address it.

use warren_types::{Process, QueueId};

use super::State;
use super::command::{DeclareExchange, Owner};
use super::kinds::ExchangeKind;
use super::outcome::{Change, Outcome};
use super::queues::Queue;
use super::refusal::Refusal;
use super::value::Arguments;

/// The exchange that owns the coordinator stream.
const EXCHANGE: &str = "amq.kafka.coordinator";

impl Queue {
    /// Whether it is the coordinator stream of its virtual host. Backups and standby sites leave it out.
    #[must_use]
    pub fn is_coordinator_stream(&self) -> bool {
        self.hidden_queue_of.as_deref() == Some(EXCHANGE)
    }
}

impl State {
    /// The coordinator stream of a virtual host, once a client has needed it.
    #[must_use]
    pub fn coordinator_stream(&self, vhost: &str) -> Option<QueueId> {
        self.vhosts.get(vhost)?.exchanges.get(EXCHANGE)?.history()
    }

    pub(super) fn declare_coordinator_stream(
        &mut self,
        vhost: &str,
        process: Process,
        live: &[Process],
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        if self.vhost(vhost)?.exchanges.contains_key(EXCHANGE) {
            return Ok(Outcome::Done);
        }
        let declare = DeclareExchange {
            vhost: vhost.to_owned(),
            name: EXCHANGE.to_owned(),
            kind: ExchangeKind::RecentHistory,
            durable: true,
            auto_delete: false,
            internal: true,
            arguments: Arguments::new(),
            owner: Owner { process, connection: 0 },
            live: live.to_vec(),
        };
        self.make_exchange(&declare, changes)
    }
}
