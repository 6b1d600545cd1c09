//! Handles `SUBSCRIBE` and `UNSUBSCRIBE`. Packets of one kind that have arrived together form one request, whose catalog
//! changes run concurrently, because hubs send a packet for each of thousands of filters.

use futures_util::future::join_all;
use rustc_hash::{FxHashMap, FxHashSet};
use tracing::warn;
use warren_mqtt::{Packet, QoS, Reason, RetainHandling, SubAck, Subscribe, SubscriptionOptions, Unsubscribe, topic};

use super::Session;
use super::steps::Step;
use crate::bindings::Bindings;
use crate::fault::Fault;
use crate::subscriptions::{Options, Path, is_shared, memory, weight};

/// The average [`weight`] that a client's filters may have when it reaches the limit on their number.
const AVERAGE_WEIGHT: usize = 1 << 10;
/// The total weight that is allowed however low that limit is.
const MIN_TOTAL_WEIGHT: usize = 96 << 20;
/// The most catalog changes of one request that are in flight. Other clients' changes wait behind them.
const MAX_CHANGES: usize = 128;
/// The number of filters from which a request takes no further packets.
const MAX_MERGED: usize = 512;

/// Consecutive valid `SUBSCRIBE` packets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    packets: Vec<Asked>,
    /// The distinct filters that are within the limit, in the order of their first packets.
    wanted: Vec<Wanted>,
    has_queue: bool,
    is_persistent: bool,
    disconnects_unauthorized: bool,
}

/// One `SUBSCRIBE`.
#[derive(Clone, Debug)]
struct Asked {
    id: u16,
    /// For each filter of the packet: its index in `wanted`, if any, and the QoS to grant.
    slots: Vec<(Option<usize>, QoS)>,
    /// The length of `wanted` after this packet.
    end: usize,
}

/// A [`Request`] that can take further packets.
#[derive(Default)]
struct Draft {
    request: Request,
    /// Each filter's index in `wanted`.
    indexes: FxHashMap<String, usize>,
    /// The number and the [`weight`] of the filters that the session does not have yet.
    new_count: usize,
    new_weight: usize,
    /// The steps that precede the request.
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
struct Wanted {
    filter: String,
    options: Options,
    wants_retained: bool,
}

impl Session {
    pub(super) fn on_subscribe(&mut self, subscribe: &Subscribe) -> Result<(), Fault> {
        check_subscribe(subscribe)?;
        let mut draft = Draft { steps: vec![Step::AwaitRouted], ..Draft::default() };
        self.add_packet(&mut draft, subscribe);
        let following = self.take_following(subscribe.filters.len(), |session, packet| match packet {
            Packet::Subscribe(next) if check_subscribe(next).is_ok() && !session.replaces(&draft, next) => {
                session.add_packet(&mut draft, next);
                Some(next.filters.len())
            }
            _ => None,
        });
        let Draft { request, mut steps, .. } = draft;
        let mut slots = request.packets.iter().flat_map(|packet| &packet.slots);
        if slots.any(|(index, _)| index.is_none()) && self.connection.context.may_log() {
            warn!(
                client_id = self.client_id,
                "subscription rejected: the filters exceed mqtt.max-subscriptions, their total size or the node's memory"
            );
        }
        let is_change = |wanted: &&Wanted| self.state.subscriptions.get(&wanted.filter) != Some(wanted.options);
        let changed = request.wanted.iter().filter(is_change).map(|wanted| wanted.filter.clone());
        steps.push(Step::RecordHistory(changed.collect()));
        let has_queue = self.has_queue;
        let is_persistent = self.is_persistent;
        let disconnects_unauthorized = self.server.config.disconnect_on_unauthorized;
        steps.push(Step::Subscribe(Box::new(Request {
            has_queue,
            is_persistent,
            disconnects_unauthorized,
            ..request
        })));
        self.state.steps.extend(steps.into_iter().chain(following));
        self.state.is_paused = true;
        Ok(())
    }

    /// Offers the buffered packets to a request that has `filters` so far. `add` returns the number of a packet's filters
    /// if it takes the packet. The result is the step for a packet that was read but not taken.
    fn take_following(
        &mut self,
        mut filters: usize,
        mut add: impl FnMut(&Self, &Packet) -> Option<usize>,
    ) -> Option<Step> {
        // A publish stays in the buffer, where backpressure applies to it.
        while filters < MAX_MERGED && self.closing.is_none() && !self.wire.packets.is_publish_next() {
            let packet = match self.wire.packets.next_packet() {
                Ok(packet) => packet?,
                Err(error) => return Some(Step::Fail(error.into())),
            };
            let Some(added) = add(self, &packet) else { return Some(Step::Packet(Box::new(packet))) };
            filters += added;
            self.inbound.received.others += 1;
        }
        None
    }

    /// The options to grant for a filter of a packet.
    fn options(&self, subscribe: &Subscribe, (filter, asked): &(String, SubscriptionOptions)) -> Options {
        let is_shared = is_shared(filter);
        let qos = if is_shared { asked.qos.min(QoS::AtLeastOnce) } else { asked.qos };
        // A subscription never leaves its queue, where messages may be waiting for it.
        let needs_queue = self.is_persistent || is_shared || qos != QoS::AtMostOnce;
        let previous = || self.state.subscriptions.get(filter).map_or(Path::Direct, |previous| previous.path);
        Options {
            qos,
            no_local: asked.no_local || self.is_bridge && !is_shared,
            retain_as_published: asked.retain_as_published || self.is_bridge,
            identifier: subscribe.properties.subscription_id(),
            path: if needs_queue { Path::Queue } else { previous() },
        }
    }

    /// Whether a packet changes the options that an earlier packet of the request asks for.
    fn replaces(&self, draft: &Draft, subscribe: &Subscribe) -> bool {
        subscribe.filters.iter().any(|entry| {
            let earlier = draft.indexes.get(&entry.0).map(|index| draft.request.wanted[*index].options);
            earlier.is_some_and(|earlier| earlier != self.options(subscribe, entry))
        })
    }

    fn add_packet(&self, draft: &mut Draft, subscribe: &Subscribe) {
        let Draft { request: Request { packets, wanted, .. }, indexes, new_count, new_weight, steps } = draft;
        let subscriptions = &self.state.subscriptions;
        let max_count = self.server.config.max_subscriptions as usize;
        let max_weight = max_count.saturating_mul(AVERAGE_WEIGHT).max(MIN_TOTAL_WEIGHT);
        let mut slots = Vec::new();
        for entry @ (filter, asked) in &subscribe.filters {
            let options = self.options(subscribe, entry);
            let is_shared = is_shared(filter);
            let is_new = subscriptions.get(filter).is_none() && !indexes.contains_key(filter);
            if is_new {
                let total_weight = subscriptions.weight() + *new_weight + weight(filter);
                let is_within_limits = subscriptions.len() + *new_count < max_count && total_weight <= max_weight;
                if !is_within_limits || !self.claim.reserve_subscription(memory(weight(filter))) {
                    slots.push((None, options.qos));
                    continue;
                }
                *new_count += 1;
                *new_weight += weight(filter);
                steps.extend(is_shared.then(|| Step::DropAbandonedGroup(filter.clone())));
            }
            let index = *indexes.entry(filter.clone()).or_insert_with(|| {
                wanted.push(Wanted { filter: filter.clone(), options, wants_retained: false });
                wanted.len() - 1
            });
            wanted[index].options = options;
            wanted[index].wants_retained |= match asked.retain_handling {
                RetainHandling::Always => !is_shared,
                RetainHandling::IfNew => !is_shared && is_new,
                RetainHandling::Never => false,
            };
            slots.push((Some(index), options.qos));
        }
        packets.push(Asked { id: subscribe.id, slots, end: wanted.len() });
    }

    /// The client's earlier publishes still reach the subscriptions that it ends.
    pub(super) fn on_unsubscribe(&mut self, unsubscribe: Unsubscribe) {
        let is_valid = |packet: &Unsubscribe| packet.filters.iter().all(|filter| check_filter(filter).is_ok());
        let filters = unsubscribe.filters.len();
        let may_continue = is_valid(&unsubscribe);
        let mut packets = vec![unsubscribe];
        let following = self.take_following(filters, |_, packet| match packet {
            Packet::Unsubscribe(next) if may_continue && is_valid(next) => {
                packets.push(next.clone());
                Some(next.filters.len())
            }
            _ => None,
        });
        let named = packets.iter().flat_map(|packet| &packet.filters);
        let ended = named.filter(|filter| self.state.subscriptions.get(filter).is_some()).cloned().collect();
        self.state.steps.extend([Step::AwaitConfirmed, Step::RecordHistory(ended), Step::Unsubscribe(packets)]);
        self.state.steps.extend(following);
    }

    pub(super) fn unsubscribe(&mut self, packets: &[Unsubscribe]) -> Result<(), Fault> {
        let mut replies = Vec::new();
        let mut steps = Vec::new();
        let mut bound = Vec::new();
        let mut seen = FxHashSet::default();
        for packet in packets {
            let mut reasons = Vec::new();
            for filter in &packet.filters {
                let is_shared = check_filter(filter)?;
                let Some(options) = self.state.subscriptions.get(filter).filter(|_| seen.insert(filter)) else {
                    reasons.push(Reason::NO_SUBSCRIPTION_EXISTED);
                    continue;
                };
                reasons.push(Reason::SUCCESS);
                bound.extend((options.path == Path::Queue).then(|| filter.clone()));
                steps.extend(is_shared.then(|| Step::Leave(filter.clone())));
            }
            replies.push(Step::Reply(Packet::UnsubAck(SubAck::new(packet.id, reasons))));
        }
        steps.push(Step::Remove(seen.into_iter().cloned().collect()));
        steps.extend(replies);
        let bindings = self.bindings(false);
        self.start(async move {
            for batch in bound.chunks(MAX_CHANGES) {
                let results = join_all(batch.iter().map(|filter| bindings.unbind(filter, None))).await;
                results.into_iter().collect::<Result<(), _>>()?;
            }
            Ok(steps)
        });
        Ok(())
    }
}

fn check_subscribe(subscribe: &Subscribe) -> Result<(), Fault> {
    for (filter, asked) in &subscribe.filters {
        if check_filter(filter)? && asked.no_local {
            return Err(Fault::protocol("a shared subscription cannot have No Local"));
        }
    }
    Ok(())
}

/// Returns whether the filter is shared.
fn check_filter(filter: &str) -> Result<bool, Fault> {
    let (group, _) = topic::split_shared(filter).map_err(|error| Fault::new(Reason::TOPIC_FILTER_INVALID, error))?;
    Ok(group.is_some())
}

impl Request {
    pub(super) fn needs_queue(&self) -> bool {
        self.wanted.iter().any(|wanted| wanted.options.path == Path::Queue)
    }

    /// Changes the catalog, and returns the steps that complete the request.
    pub(super) async fn run(mut self, bindings: Bindings) -> Result<Vec<Step>, Fault> {
        let mut results = Vec::with_capacity(self.wanted.len());
        let mut taken = 0;
        for Asked { end, .. } in &self.packets {
            let start = results.len();
            for Wanted { filter, options, .. } in &self.wanted[start..*end] {
                results.push(bindings.authorize_new(filter, options.path).await.map_err(Fault::from));
            }
            taken += 1;
            // The packets after one that closes the connection have no effect.
            if results[start..].iter().any(|result| result.as_ref().is_err_and(|fault| self.disconnects(fault))) {
                break;
            }
        }
        self.packets.truncate(taken);
        self.wanted.truncate(results.len());
        let is_stored =
            |(wanted, result): &(&Wanted, &mut Result<(), Fault>)| result.is_ok() && wanted.options.path == Path::Queue;
        let mut stored: Vec<_> = self.wanted.iter().zip(&mut results).filter(is_stored).collect();
        let creates_queue = !self.has_queue && !stored.is_empty();
        let queue = if creates_queue { bindings.create_queue(self.is_persistent).await } else { Ok(()) };
        let bindings = &bindings;
        let queue = &queue;
        for batch in stored.chunks_mut(MAX_CHANGES) {
            join_all(batch.iter_mut().map(|(wanted, result)| async move {
                **result = match queue {
                    Ok(()) => wanted.store(bindings).await,
                    Err(error) => Err(error.clone().into()),
                };
            }))
            .await;
            if batch.iter().any(|(_, result)| result.as_ref().is_err_and(Fault::is_unavailable)) {
                break;
            }
        }
        // The change may still be applied, so neither answer would be true.
        if let Some(fault) =
            results.iter().filter_map(|result| result.as_ref().err()).find(|fault| fault.is_unavailable())
        {
            return Err(fault.clone());
        }
        Ok(self.completion(&results, creates_queue && queue.is_ok()))
    }

    fn disconnects(&self, fault: &Fault) -> bool {
        fault.reason == Reason::NOT_AUTHORIZED && self.disconnects_unauthorized
    }

    fn completion(&self, results: &[Result<(), Fault>], is_queue_new: bool) -> Vec<Step> {
        let mut steps = Vec::from_iter(is_queue_new.then_some(Step::ConsumeSession));
        let granted = || self.wanted.iter().zip(results).filter(|(_, result)| result.is_ok()).map(|(wanted, _)| wanted);
        steps.extend(granted().map(|wanted| Step::Add(wanted.filter.clone(), wanted.options)));
        steps.extend(granted().any(|wanted| wanted.options.path == Path::Direct).then_some(Step::AwaitRoutes));
        // The lookup follows the installation, so each value is found by the lookup or is routed here.
        let replayed: Vec<_> = granted().filter(|it| it.wants_retained).map(|it| it.filter.clone()).collect();
        if !replayed.is_empty() {
            steps.extend([Step::AwaitRetained, Step::Replay(replayed)]);
        }
        let reason = |(index, qos): &(Option<usize>, QoS)| match index.map(|index| &results[index]) {
            Some(Ok(())) => Reason::granted(*qos),
            Some(Err(fault)) => fault.reason,
            None => Reason::QUOTA_EXCEEDED,
        };
        for Asked { id, slots, .. } in &self.packets {
            steps.push(Step::Reply(Packet::SubAck(SubAck::new(*id, slots.iter().map(reason).collect()))));
        }
        let faults = results.iter().filter_map(|result| result.as_ref().err()).cloned();
        steps.extend(faults.map(|fault| if self.disconnects(&fault) { Step::Fail(fault) } else { Step::Log(fault) }));
        steps
    }
}

impl Wanted {
    /// A membership precedes the group's queue, which would otherwise count as abandoned.
    async fn store(&self, bindings: &Bindings) -> Result<(), Fault> {
        bindings.bind(&self.filter, self.options).await?;
        if is_shared(&self.filter)
            && let Err(error) = bindings.create_group(&self.filter).await
        {
            bindings.unbind(&self.filter, None).await?;
            return Err(error.into());
        }
        Ok(())
    }
}
