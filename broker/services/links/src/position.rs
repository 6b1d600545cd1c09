//! A shovel's position in its source stream. A stream keeps no progress for AMQP consumers, and the source may be another
//! broker, so the position is a hidden parameter in this cluster's catalog.
//!
//! The stored position is never ahead of the messages that the destination has confirmed, so a shovel that continues there
//! can repeat messages but skips none.
//!
//! When a shovel moves, its new node starts while the old one still stops. The parameter therefore names the process that
//! runs the shovel, until that process has stored its last position.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;
use warren_amqp_client::Uri;
use warren_catalog::links::SHOVEL_POSITION;
use warren_catalog::{Capability, Command, ParameterKey, State, Subject};
use warren_membership::Membership;
use warren_types::Process;

use super::connector::Connector;
use super::error::LinkError;
use super::plan::{From, Kind, LinkPlan, STREAM_OFFSET};
use super::state::LinkState;
use super::{amqp10, planner, stream};

/// How often the position is stored. Each time is a change of the catalog.
const INTERVAL: Duration = Duration::from_secs(5);
/// How long a shovel that has stopped waits for its last change of the catalog.
const FINAL_STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a shovel waits for the last position from its previous node, while that node is alive.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// The time between two attempts to store or read the position during a handover.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(250);

/// A place between two messages of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The offset of the first message that has not arrived.
    pub(super) next: u64,
    /// The checksum of the message before it, if known. It shows whether the stream is still the same.
    pub(super) checksum: Option<u32>,
}

/// The value of the parameter.
#[derive(PartialEq, Serialize, Deserialize)]
struct Stored {
    /// The stream and the configured start. If either has changed, the shovel ignores the saved position.
    source: (String, String),
    position: Position,
    /// The protocol in which the checksum was computed.
    #[serde(default)]
    is_amqp10: bool,
    /// The process that runs the shovel, and may be ahead of the position.
    #[serde(default)]
    runner: Option<Process>,
}

/// Loads and stores the position of one shovel.
pub(super) struct Bookmark {
    membership: Membership,
    key: ParameterKey,
    source: (String, String),
    is_amqp10: bool,
    /// Whether the catalog has had the position since the shovel started on this node.
    was_stored: AtomicBool,
    /// Whether the source is known not to be a stream. RabbitMQ logs an error each time that this is tested.
    is_queue: AtomicBool,
}

impl Bookmark {
    /// `None` unless the link is a shovel whose source could be a stream.
    pub(super) fn of(plan: &LinkPlan, membership: &Membership) -> Option<Self> {
        let (Kind::Shovel, From::Queue(queue)) = (plan.key.kind, &plan.source.from) else { return None };
        if !plan.source.address.as_deref().is_none_or(amqp10::may_be_stream) {
            return None;
        }
        let start = plan.source.consumer.get(STREAM_OFFSET);
        let start = start.and_then(|it| it.as_str().map(str::to_owned).or_else(|| Some(it.as_i64()?.to_string())));
        let vhost = plan.key.vhost.clone();
        let name = plan.key.name.clone();
        Some(Self {
            membership: membership.clone(),
            key: ParameterKey { component: SHOVEL_POSITION.to_owned(), vhost, name },
            source: (queue.name.clone(), start.unwrap_or_default()),
            is_amqp10: plan.source.address.is_some(),
            was_stored: AtomicBool::new(false),
            is_queue: AtomicBool::new(false),
        })
    }

    /// The offset at which a run starts; `None` if the source is not a stream. It is stored before the run reads anything.
    pub(super) async fn start(
        &self,
        plan: &LinkPlan,
        (connector, uri): (&Connector, &Uri),
        state: &LinkState,
    ) -> Result<Option<u64>, LinkError> {
        let is_local_queue = {
            let catalog = self.membership.state();
            let local = catalog.queue_named(&uri.vhost, &self.source.0).ok().filter(|_| uri.is_local());
            local.is_some_and(|(_, queue)| !queue.is_stream())
        };
        if is_local_queue || self.is_queue.load(Ordering::Relaxed) {
            return Ok(None);
        }
        self.await_handover().await;
        loop {
            let stored = self.position()?;
            let known = stored.into_iter().chain(state.position()).max_by_key(|position| position.next);
            let Some(start) = stream::find_start(plan, connector, uri, known).await? else {
                self.is_queue.store(true, Ordering::Relaxed);
                return Ok(None);
            };
            // The previous node's last position may have arrived meanwhile.
            if self.position()? == stored {
                state.reached(start);
                self.store(start, Some(self.membership.process())).await?;
                return Ok(Some(start.next));
            }
        }
    }

    /// Waits until no other live process runs the shovel.
    async fn await_handover(&self) {
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        let live = self.membership.live();
        while Instant::now() < deadline && self.other_runner().is_some_and(|runner| live.borrow().contains(&runner)) {
            sleep(HANDOVER_INTERVAL).await;
        }
    }

    fn other_runner(&self) -> Option<Process> {
        let stored = self.load(&self.membership.state()).ok()??;
        stored.runner.filter(|runner| *runner != self.membership.process())
    }

    /// Records that the source has failed. It may come back as a queue of another type.
    pub(super) fn source_failed(&self) {
        self.is_queue.store(false, Ordering::Relaxed);
    }

    /// Stores the link's progress until the future is dropped.
    pub(super) async fn follow(&self, state: &LinkState, stop: &CancellationToken) -> Infallible {
        loop {
            // A node that shuts down may not wait until the link has drained.
            if stop.run_until_cancelled(sleep(INTERVAL)).await.is_none() {
                sleep(HANDOVER_INTERVAL).await;
                if self.other_runner().is_some() {
                    continue;
                }
            }
            let Some(position) = state.position() else { continue };
            let is_deleted = self.is_deleted(&self.membership.state());
            if is_deleted {
                // The shovel was deleted and defined again between two passes of the supervisor, which now restarts it.
                stop.cancel();
            } else if let Err(error) = self.store(position, Some(self.membership.process())).await {
                warn!(shovel = self.key.name, vhost = self.key.vhost, %error, "a failover would repeat more messages");
            }
        }
    }

    /// Stores the last position of a shovel that has stopped, or removes it if the shovel is no longer defined.
    pub(super) async fn finish(&self, state: &LinkState) {
        let Some(position) = state.position() else { return };
        let removal = {
            let catalog = self.membership.state();
            let clear = Command::ClearParameter { key: self.key.clone() };
            (!planner::has_shovel(&catalog, &self.key.vhost, &self.key.name))
                .then(|| self.load(&catalog).ok().flatten().map(|_| self.if_unchanged(&catalog, clear)))
        };
        // A failure leaves an earlier position, which is safe.
        match removal {
            None => drop(timeout(FINAL_STORE_TIMEOUT, self.release(position)).await),
            Some(Some(command)) => drop(timeout(FINAL_STORE_TIMEOUT, self.membership.propose(command)).await),
            Some(None) => {}
        }
    }

    /// Stores the last position, unless a successor has begun without it. An earlier change that is still in flight can make
    /// an attempt fail.
    async fn release(&self, position: Position) {
        while self.other_runner().is_none() && self.store(position, None).await.is_err() {
            sleep(HANDOVER_INTERVAL).await;
        }
    }

    /// The parameter, if it exists and belongs to this source.
    fn load(&self, catalog: &State) -> Result<Option<Stored>, LinkError> {
        let Some(value) = catalog.parameters().get(&self.key) else { return Ok(None) };
        let stored: Stored =
            serde_json::from_str(value).map_err(|error| LinkError::UnreadablePosition(error.to_string()))?;
        self.was_stored.store(true, Ordering::Relaxed);
        Ok((stored.source == self.source).then_some(stored))
    }

    fn position(&self) -> Result<Option<Position>, LinkError> {
        let Some(stored) = self.load(&self.membership.state())? else { return Ok(None) };
        let checksum = stored.position.checksum.filter(|_| stored.is_amqp10 == self.is_amqp10);
        Ok(Some(Position { checksum, ..stored.position }))
    }

    fn is_deleted(&self, catalog: &State) -> bool {
        self.was_stored.load(Ordering::Relaxed) && catalog.parameters().get(&self.key).is_none()
    }

    /// The condition keeps a late command from restoring the position of a deleted shovel.
    fn if_unchanged(&self, catalog: &State, command: Command) -> Command {
        catalog.if_unchanged(&Subject::Parameter(self.key.clone()), command)
    }

    async fn store(&self, position: Position, runner: Option<Process>) -> Result<(), LinkError> {
        let stored = Stored { source: self.source.clone(), position, is_amqp10: self.is_amqp10, runner };
        let command = {
            let catalog = self.membership.state();
            if !catalog.supports(Capability::ResumedLinks)
                || self.is_deleted(&catalog)
                || self.load(&catalog)?.as_ref() == Some(&stored)
            {
                return Ok(());
            }
            // Serializing cannot fail: the value has no maps.
            let value = serde_json::to_string(&stored).unwrap_or_default();
            self.if_unchanged(&catalog, Command::SetParameter { key: self.key.clone(), value })
        };
        self.membership.propose(command).await.map_err(|error| LinkError::Position(error.to_string()))?;
        self.was_stored.store(true, Ordering::Relaxed);
        Ok(())
    }
}
