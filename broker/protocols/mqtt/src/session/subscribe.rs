//! Handles `SUBSCRIBE` and `UNSUBSCRIBE`. The catalog changes of a packet's filters run concurrently.

use futures_util::future::join_all;
use rustc_hash::{FxHashMap, FxHashSet};
use tracing::warn;
use warren_mqtt::{Packet, QoS, Reason, RetainHandling, SubAck, Subscribe, Unsubscribe, topic};

use super::Session;
use super::steps::Step;
use crate::bindings::Bindings;
use crate::fault::Fault;
use crate::subscriptions::{Options, Path, is_shared, weight};

/// The average [`weight`] that a client's filters may have when it reaches the limit on their number.
const AVERAGE_WEIGHT: usize = 1 << 10;
/// The total weight that is allowed however low that limit is.
const MIN_TOTAL_WEIGHT: usize = 96 << 20;
/// The most catalog changes of one packet that are in flight. Other clients' changes wait behind them.
const MAX_CHANGES: usize = 512;

/// A valid `SUBSCRIBE`.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    id: u16,
    /// The distinct filters that are within the limit.
    wanted: Vec<Wanted>,
    /// For each filter of the packet: its index in `wanted`, if any, and the QoS to grant.
    slots: Vec<(Option<usize>, QoS)>,
    has_queue: bool,
    is_persistent: bool,
    disconnects_unauthorized: bool,
}

#[derive(Clone, Debug)]
struct Wanted {
    filter: String,
    options: Options,
    wants_retained: bool,
}

impl Session {
    pub(super) fn on_subscribe(&mut self, subscribe: Subscribe) -> Result<(), Fault> {
        let (subscriptions, config) = (&self.state.subscriptions, &self.server.config);
        let max_count = config.max_subscriptions as usize;
        let max_weight = max_count.saturating_mul(AVERAGE_WEIGHT).max(MIN_TOTAL_WEIGHT);
        let (mut count, mut total_weight) = (subscriptions.len(), subscriptions.weight());
        let (mut wanted, mut slots) = (Vec::<Wanted>::new(), Vec::new());
        let (mut indexes, mut steps) = (FxHashMap::default(), vec![Step::AwaitRouted]);
        for (filter, asked) in &subscribe.filters {
            let is_shared = check_filter(filter)?;
            if is_shared && asked.no_local {
                return Err(Fault::protocol("a shared subscription cannot have No Local"));
            }
            let qos = if is_shared { asked.qos.min(QoS::AtLeastOnce) } else { asked.qos };
            let previous = subscriptions.get(filter);
            if previous.is_none() && !indexes.contains_key(filter) {
                if count >= max_count || total_weight + weight(filter) > max_weight {
                    slots.push((None, qos));
                    continue;
                }
                (count, total_weight) = (count + 1, total_weight + weight(filter));
                steps.extend(is_shared.then(|| Step::DropAbandonedGroup(filter.clone())));
            }
            // A subscription never leaves its queue, where messages may be waiting for it.
            let needs_queue = self.is_persistent || is_shared || qos != QoS::AtMostOnce;
            let path = if needs_queue { Path::Queue } else { previous.map_or(Path::Direct, |previous| previous.path) };
            let (no_local, retain_as_published) =
                (asked.no_local || self.is_bridge && !is_shared, asked.retain_as_published || self.is_bridge);
            let options = Options {
                qos,
                no_local,
                retain_as_published,
                identifier: subscribe.properties.subscription_id(),
                path,
            };
            let index = *indexes.entry(filter).or_insert_with(|| {
                wanted.push(Wanted { filter: filter.clone(), options, wants_retained: false });
                wanted.len() - 1
            });
            wanted[index].options = options;
            wanted[index].wants_retained |= match asked.retain_handling {
                RetainHandling::Always => !is_shared,
                RetainHandling::IfNew => !is_shared && previous.is_none(),
                RetainHandling::Never => false,
            };
            slots.push((Some(index), qos));
        }
        if slots.iter().any(|(index, _)| index.is_none()) {
            warn!(
                client_id = self.client_id,
                "subscription rejected: the filters exceed mqtt.max-subscriptions or their total size"
            );
        }
        let (has_queue, is_persistent) = (self.has_queue, self.is_persistent);
        let disconnects_unauthorized = config.disconnect_on_unauthorized;
        let request = Request { id: subscribe.id, wanted, slots, has_queue, is_persistent, disconnects_unauthorized };
        steps.push(Step::Subscribe(Box::new(request)));
        self.state.steps.extend(steps);
        self.state.is_paused = true;
        Ok(())
    }

    /// The client's earlier publishes still reach the subscriptions that it ends.
    pub(super) fn on_unsubscribe(&mut self, unsubscribe: Unsubscribe) {
        self.state.steps.extend([Step::AwaitConfirmed, Step::Unsubscribe(Box::new(unsubscribe))]);
    }

    pub(super) fn unsubscribe(&mut self, unsubscribe: &Unsubscribe) -> Result<(), Fault> {
        let (mut reasons, mut steps, mut bound, mut seen) = (Vec::new(), Vec::new(), Vec::new(), FxHashSet::default());
        for filter in &unsubscribe.filters {
            let is_shared = check_filter(filter)?;
            let Some(options) = self.state.subscriptions.get(filter).filter(|_| seen.insert(filter)) else {
                reasons.push(Reason::NO_SUBSCRIPTION_EXISTED);
                continue;
            };
            reasons.push(Reason::SUCCESS);
            bound.extend((options.path == Path::Queue).then(|| filter.clone()));
            steps.extend(is_shared.then(|| Step::Leave(filter.clone())));
        }
        steps.push(Step::Remove(seen.into_iter().cloned().collect()));
        steps.push(Step::Reply(Packet::UnsubAck(SubAck::new(unsubscribe.id, reasons))));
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
    pub(super) async fn run(self, bindings: Bindings) -> Result<Vec<Step>, Fault> {
        let mut results = Vec::with_capacity(self.wanted.len());
        for Wanted { filter, options, .. } in &self.wanted {
            results.push(bindings.authorize_new(filter, options.path).await.map_err(Fault::from));
        }
        let is_stored =
            |(wanted, result): &(&Wanted, &mut Result<(), Fault>)| result.is_ok() && wanted.options.path == Path::Queue;
        let mut stored: Vec<_> = self.wanted.iter().zip(&mut results).filter(is_stored).collect();
        let creates_queue = !self.has_queue && !stored.is_empty();
        let queue = if creates_queue { bindings.create_queue(self.is_persistent).await } else { Ok(()) };
        let (bindings, queue) = (&bindings, &queue);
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
        steps.push(Step::Reply(Packet::SubAck(SubAck::new(self.id, self.slots.iter().map(reason).collect()))));
        for fault in results.iter().filter_map(|result| result.as_ref().err()) {
            if fault.reason == Reason::NOT_AUTHORIZED && self.disconnects_unauthorized {
                steps.push(Step::Fail(fault.clone()));
                break;
            }
            warn!(%fault, "subscription rejected");
        }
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
