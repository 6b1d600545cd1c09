//! A connection's claim to its client ID, and its access to retained messages.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use warren_broker::authorization::Principal;
use warren_broker::operations::Access;
use warren_catalog::{Capability, Verb};
use warren_client_layer::streams::{Offset, QueueId, StreamError};
use warren_convert::mqtt::Publication;
use warren_membership::clock;
use warren_memory::Reservation;

use crate::Pending;
use crate::error::StateError;
use crate::follower::Follower;
use crate::queues::{find_session_queue, session_queue};
use crate::record::{Ended, Id, Key, Opened, Record, StoredWill, Unsent, User};
use crate::retaining::Source;
use crate::service::MqttState;
use crate::state::{Eviction, Retained, Standing};
use crate::summary::{Packets, Summary};

/// The longest wait for a claim, which includes a failover and the timeout of a takeover.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest wait for the record of a connection's end.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a CONNECT packet that concern the session.
#[derive(Clone, Debug)]
pub struct Connect {
    /// The client ID.
    pub client_id: String,
    /// Whether an existing session is discarded.
    pub clean_start: bool,
    /// How long the session outlives the connection, in seconds; `u32::MAX` means forever.
    pub session_expiry: u32,
    /// The will.
    pub will: Option<Will>,
}

/// A message that is published when the connection ends abnormally, with the permissions that its user has then.
#[derive(Clone, Debug)]
pub struct Will {
    /// An encoded [`Publication`]. Its expiry counts from the time at which it is published.
    pub publication: Bytes,
    /// In seconds.
    pub delay: u32,
}

/// How a connection ends.
#[derive(Clone, Copy, Debug)]
pub struct Ending {
    /// Whether the will is published.
    pub publishes_will: bool,
    /// A new session expiry, in seconds.
    pub session_expiry: Option<u32>,
}

/// The part of a claim that the follower updates.
pub(crate) struct Slot(Mutex<Progress>);

struct Progress {
    standing: Standing,
    waker: Option<Waker>,
    /// The filters of the subscriptions that have no queue.
    direct: BTreeSet<Box<str>>,
}

impl Slot {
    /// Returns whether the standing has changed. An eviction is final.
    pub(crate) fn update(&self, standing: Standing) -> bool {
        let mut progress = self.0.lock();
        let changes = !matches!(progress.standing, Standing::Evicted(_)) && progress.standing != standing;
        if changes {
            progress.standing = standing;
            progress.waker.take().into_iter().for_each(Waker::wake);
        }
        changes
    }

    pub(crate) fn standing(&self) -> Standing {
        self.0.lock().standing
    }

    pub(crate) fn direct_filters(&self) -> Vec<String> {
        self.0.lock().direct.iter().map(ToString::to_string).collect()
    }

    fn poll<T>(&self, cx: &Context<'_>, select: impl FnOnce(Standing) -> Option<T>) -> Poll<T> {
        let mut progress = self.0.lock();
        let selected = select(progress.standing);
        if selected.is_none() && !progress.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            progress.waker = Some(cx.waker().clone());
        }
        selected.map_or(Poll::Pending, Poll::Ready)
    }
}

/// The right of one connection to use a client ID. Dropping it ends the connection abnormally.
pub struct Claim(Box<ClaimState>);

struct ClaimState {
    follower: Arc<Follower>,
    slot: Arc<Slot>,
    number: u64,
    client_id: Box<str>,
    session_expiry: u32,
    has_will: bool,
    /// Set once the claim is granted.
    epoch: Option<u64>,
    session_present: bool,
    /// See [`Claim::first_unsent`].
    inherited_unsent: Option<Offset>,
    /// See [`Claim::has_same_queue`].
    has_same_queue: bool,
    /// See [`Claim::set_first_unsent`].
    final_unsent: Option<Offset>,
    /// The memory of the connection's subscriptions.
    subscriptions: Mutex<Reservation>,
    has_ended: bool,
}

impl MqttState {
    /// Claims a client ID for a connection. It returns when earlier connections with that ID are closed, their wills are
    /// published or cancelled, and the session's queue is deleted unless the session is resumed. Dropping the future ends
    /// the connection abnormally.
    ///
    /// # Errors
    /// The ID has a queue that is not the user's and that the user may not configure, the sessions exceed their limit,
    /// or the state is unavailable.
    #[must_use]
    pub fn connect(&self, access: &Access, connect: Connect) -> Pending<Result<Claim, StateError>> {
        let service = self.clone();
        let access = access.clone();
        Box::pin(async move {
            let Principal::User(identity) = access.principal() else {
                return Err(StateError::NotAuthorized("only users have MQTT sessions".to_owned()));
            };
            let Connect { client_id, clean_start, session_expiry, will } = connect;
            let will = will.map(|Will { publication, delay }| {
                let identity = serde_json::to_vec(identity).map_err(StateError::unavailable)?.into();
                Ok::<_, StateError>(Box::new(StoredWill { publication, delay, identity }))
            });
            let user = User::of(access.principal());
            let opened =
                Opened { client_id: client_id.into(), user, clean_start, session_expiry, will: will.transpose()? };
            let follower = service.follower_or_create(&access.vhost).await?;
            follower.wait_for(Offset(0)).await?;
            check_ownership(&follower, &access, &opened).await?;
            follower.check_sessions_size(&opened)?;
            Claim::acquire(follower, opened).await
        })
    }
}

/// Discarding another user's session deletes its queue, and so does adopting a queue and letting it expire.
async fn check_ownership(follower: &Follower, access: &Access, opened: &Opened) -> Result<(), StateError> {
    let broker = &follower.node.broker;
    let client_id = &opened.client_id;
    let is_own = follower.state.read().sessions.get(client_id).is_some_and(|it| it.opened.user == opened.user);
    if is_own || find_session_queue(&broker.catalog(), &follower.vhost, client_id).is_none() {
        return Ok(());
    }
    let queue = access.queue(&session_queue(client_id));
    Ok(access.principal().resolve(|| access.check(&broker.catalog(), Verb::Configure, &queue)).await?)
}

impl Claim {
    pub(crate) async fn acquire(follower: Arc<Follower>, opened: Opened) -> Result<Self, StateError> {
        let id = follower.next_id();
        let progress = Progress { standing: Standing::Waiting, waker: None, direct: BTreeSet::new() };
        let slot = Arc::new(Slot(Mutex::new(progress)));
        // The slot comes first, so that a follower that stops after the check evicts it.
        follower.slots.lock().insert(id.number, Arc::clone(&slot));
        if let Err(error) = follower.check_serving() {
            follower.slots.lock().remove(&id.number);
            return Err(error);
        }
        let mut held = Box::new(ClaimState {
            subscriptions: Mutex::new(follower.node.memory.charge(0)),
            follower,
            slot,
            number: id.number,
            client_id: opened.client_id.clone(),
            session_expiry: opened.session_expiry,
            has_will: opened.will.is_some(),
            epoch: None,
            session_present: false,
            inherited_unsent: None,
            has_same_queue: false,
            final_unsent: None,
            has_ended: false,
        });
        let admitted = timeout(CONNECT_TIMEOUT, held.admit(id, opened)).await;
        match admitted.unwrap_or_else(|_| Err(StateError::unavailable("the client ID could not be claimed in time"))) {
            Ok(()) => Ok(Self(held)),
            Err(error) => {
                held.end(Ending { publishes_will: false, session_expiry: None });
                Err(error)
            }
        }
    }

    /// Whether the connection resumes a session.
    #[must_use]
    pub fn session_present(&self) -> bool {
        self.0.session_present
    }

    /// The offset in the session's queue from which no earlier connection has sent a message to the client. `None` if
    /// that is unknown, because the previous connection has ended without [`Self::set_first_unsent`].
    #[must_use]
    pub fn first_unsent(&self) -> Option<Offset> {
        self.0.inherited_unsent
    }

    /// Whether the session's previous connection has read the same queue, and not the original of a restored or replicated
    /// copy. In a copy, all messages count as possibly sent.
    #[must_use]
    pub fn has_same_queue(&self) -> bool {
        self.0.has_same_queue
    }

    /// Sets the next connection's [`Self::first_unsent`]. This connection must not send another message.
    pub fn set_first_unsent(&mut self, offset: Option<Offset>) {
        self.0.final_unsent = offset;
    }

    /// Adds to the packets that the virtual host's clients have exchanged with this node.
    #[inline]
    pub fn count_packets(&self, received: Packets, sent: Packets) {
        self.0.follower.received.add(received);
        self.0.follower.sent.add(sent);
    }

    /// The statistics of the connection's virtual host. The caller checks permissions.
    #[must_use]
    pub fn summary(&self) -> Summary {
        self.0.follower.summary()
    }

    /// A number that is higher for each later connection with this client ID.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.0.epoch.unwrap_or_default()
    }

    /// Ready once the connection must close. Only the task that polled last is woken.
    pub fn poll_evicted(&self, cx: &mut Context<'_>) -> Poll<Eviction> {
        self.0.slot.poll(cx, |standing| if let Standing::Evicted(reason) = standing { Some(reason) } else { None })
    }

    /// Waits until the connection must close. Cancel safe.
    pub fn evicted(&self) -> impl Future<Output = Eviction> {
        poll_fn(|cx| self.poll_evicted(cx))
    }

    /// Records the end of the connection, which lets the next one proceed. Awaiting the result is optional, and takes five
    /// seconds at most; the record is retried in the background.
    #[allow(clippy::must_use_candidate, reason = "awaiting is optional")]
    pub fn end(mut self, ending: Ending) -> Pending<()> {
        let recorded = self.0.end(ending);
        Box::pin(async move { _ = timeout(END_TIMEOUT, recorded).await })
    }

    /// Lists a subscription without a queue in the HTTP API, or stops listing it.
    pub fn note_direct(&self, filter: &str, is_subscribed: bool) {
        let direct = &mut self.0.slot.0.lock().direct;
        _ = if is_subscribed { direct.insert(filter.into()) } else { direct.remove(filter) };
    }

    /// Reserves this many bytes for a new subscription. Returns `false` if the node has no room.
    #[must_use]
    pub fn reserve_subscription(&self, bytes: usize) -> bool {
        let has_room = bytes as u64 <= self.0.follower.node.room();
        if has_room {
            let mut reservation = self.0.subscriptions.lock();
            let total = reservation.bytes() + bytes;
            reservation.resize(total);
        }
        has_room
    }

    /// Replaces the reservations of [`Self::reserve_subscription`] with the bytes that all subscriptions take now.
    pub fn charge_subscriptions(&self, bytes: usize) {
        self.0.subscriptions.lock().resize(bytes);
    }

    /// Whether [`Self::retain`] would accept the message now. This node may not have applied an acknowledged deletion
    /// yet, so call [`Self::sync`] before a message is rejected.
    #[must_use]
    pub fn has_room_for(&self, publication: &Publication<'_>) -> bool {
        self.0.follower.check_retained_size(publication).is_ok()
    }

    /// Replaces the topic's retained message, or deletes it if the payload is empty. The changes are stored in the order of
    /// the calls, and the result is ready when this one is committed. The caller checks permissions and alarms, and limits
    /// the changes in flight.
    ///
    /// # Errors
    /// The message exceeds a limit, or the state is unavailable.
    #[must_use]
    pub fn retain(&self, publication: &Publication<'_>) -> Pending<Result<(), StateError>> {
        let follower = &self.0.follower;
        let source = Source::Publish(self.epoch());
        let messages = follower.prepare_retained(&self.0.client_id, source, follower.next_id(), publication);
        let appended = messages.map(|messages| follower.append_messages(messages));
        let growth = follower.state.read().retained.growth(publication);
        let reservation = follower.node.memory.charge(if appended.is_ok() { growth as usize } else { 0 });
        let follower = Arc::clone(follower);
        Box::pin(async move {
            let offset = match appended?.await {
                Err(StreamError::TooLarge(text)) => return Err(StateError::Limit(text)),
                other => other?,
            };
            // Otherwise clients could outrun this node's copy of the state, against which the limits are checked.
            if let Some(offset) = offset.filter(|_| reservation.bytes() > 0) {
                // The message is committed, so it is acknowledged even if the copy stays behind.
                _ = follower.wait_for(Offset(offset.0 + 1)).await;
            }
            Ok(())
        })
    }

    /// Waits until this node has all retained messages that were committed before the first poll.
    ///
    /// # Errors
    /// The state is unavailable.
    #[must_use]
    pub fn sync(&self) -> Pending<Result<(), StateError>> {
        let follower = Arc::clone(&self.0.follower);
        Box::pin(async move { follower.sync().await })
    }

    /// The unexpired retained messages that match a filter, by ascending topic.
    #[must_use]
    pub fn matching(&self, filter: &str) -> Pending<Vec<Arc<Retained>>> {
        Box::pin(Arc::clone(&self.0.follower).search(Some(filter.to_owned())))
    }

    /// The topic's retained message, unless it has expired.
    #[must_use]
    pub fn get(&self, topic: &str) -> Option<Arc<Retained>> {
        self.0.follower.state.read().retained.get(topic, clock::wall())
    }
}

impl ClaimState {
    fn queue(&self) -> Option<QueueId> {
        find_session_queue(&self.follower.node.broker.catalog(), &self.follower.vhost, &self.client_id)
    }

    async fn admit(&mut self, id: Id, opened: Opened) -> Result<(), StateError> {
        let clean_start = opened.clean_start;
        let had_queue = self.queue().is_some();
        let appended = self.follower.append(&[Record::Opened(id, opened)]);
        let slot = &self.slot;
        let decided = poll_fn(|cx| {
            slot.poll(cx, |standing| match standing {
                Standing::Waiting => None,
                Standing::Admitted { epoch, resumes, unsent, has_same_queue } => {
                    Some(Ok((epoch, resumes, unsent, has_same_queue)))
                }
                Standing::Evicted(Eviction::LeaseLost) => Some(Err("this node is cut off from the cluster")),
                Standing::Evicted(_) => Some(Err("a newer connection has claimed the client ID")),
            })
        });
        let (epoch, resumes, unsent, has_same_queue) = tokio::select! {
            decided = decided => decided.map_err(StateError::unavailable)?,
            Err(error) = appended => return Err(error.into()),
        };
        // A queue without a record comes from imported definitions, and counts as a session.
        let queue = self.queue();
        if let Some(queue) = queue.filter(|_| clean_start) {
            self.follower.node.delete_queue(queue).await?;
        }
        self.session_present = !clean_start && (queue.is_some() || resumes && !had_queue);
        self.inherited_unsent = match queue.filter(|_| !clean_start) {
            Some(queue) => unsent.filter(|unsent| unsent.queue == queue).map(|unsent| Offset(unsent.from)),
            None => Some(Offset(0)),
        };
        self.has_same_queue = has_same_queue;
        self.epoch = Some(epoch);
        Ok(())
    }

    fn end(&mut self, Ending { publishes_will, session_expiry }: Ending) -> JoinHandle<Option<()>> {
        self.has_ended = true;
        self.follower.slots.lock().remove(&self.number);
        if self.slot.standing() == Standing::Evicted(Eviction::TakenOver) {
            self.follower.node.counters.takeovers.fetch_add(1, Relaxed);
        }
        let id = Id { owner: self.follower.owner, number: self.number };
        let session_expiry = session_expiry.unwrap_or(self.session_expiry);
        // A connection that leaves nothing behind does not need the sweeper.
        let is_finished =
            self.epoch.is_some() && session_expiry == 0 && !(publishes_will && self.has_will) && self.queue().is_none();
        let is_storable = self.follower.node.broker.catalog().supports(Capability::UnmarkedBacklogs);
        let unsent = self.final_unsent.filter(|_| is_storable && session_expiry > 0);
        let unsent = unsent.and_then(|from| Some(Unsent { queue: self.queue()?, from: from.0 }));
        self.follower.record_end(match is_finished {
            true => Record::Deleted(Key::Opened(id)),
            false => Record::Ended(id, Ended { publishes_will, session_expiry, unsent }),
        })
    }
}

impl Drop for ClaimState {
    fn drop(&mut self) {
        if !self.has_ended {
            self.end(Ending { publishes_will: true, session_expiry: None });
        }
    }
}
