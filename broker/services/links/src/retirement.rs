//! Ends a link whose definition was removed. The upstream has confirmed messages for this cluster, so the link first
//! fetches them. Messages that it cannot fetch stay at the upstream for a later link of the same name.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use warren_amqp::{ShortStr, Value, queue};
use warren_amqp_client::{CHANNEL, Client, ClientError, Uri};
use warren_broker::sites::{ONLY_RESERVED, supports_links};

use super::connector::Connector;
use super::error::LinkError;
use super::headers::with;
use super::link::{self, Ended};
use super::plan::{Extent, From, Kind, LinkPlan, QueuePlan, SourcePlan};
use super::state::LinkState;
use super::{binder, buffer, ends};

/// For how long an unreachable upstream is tried.
const TIMEOUT: Duration = Duration::from_secs(3600);
const RETRY_DELAY: Duration = Duration::from_secs(2);

const NOT_EMPTY: u16 = 406;
/// RabbitMQ's quorum queues support no conditional deletion.
const NOT_IMPLEMENTED: u16 = 540;

/// Whether a removed link leaves anything at its upstream that has to be fetched or deleted.
pub(super) fn is_needed(plan: &LinkPlan) -> bool {
    let has_buffer = matches!(&plan.source.from, From::Federated(from) if !from.stays);
    (has_buffer || plan.key.kind == Kind::SiteQueue) && plan.authority.refusal.is_none()
}

/// Whether two links have buffers of the same name. They share one if they have the same upstream.
pub(super) fn may_share_buffer(plan: &LinkPlan, other: &LinkPlan) -> bool {
    match (&plan.source.from, &other.source.from) {
        (From::Federated(ours), From::Federated(theirs)) => ours.queue.name == theirs.queue.name,
        _ => false,
    }
}

/// Retires a link. `successors` are the current links that [may share its buffer](may_share_buffer).
pub(super) async fn retire(plan: Arc<LinkPlan>, successors: Vec<LinkPlan>, connector: Connector) {
    let connector = connector.acting_as(plan.authority.principal());
    let deadline = Instant::now() + TIMEOUT;
    let mut plan = Arc::unwrap_or_clone(plan);
    for attempt in 0.. {
        let retired = async {
            // The result is kept, because the buffer cannot be recognized reliably once it is unbound.
            plan = buffer::locate(&plan, &connector, &ends::source_uri(&plan, attempt)?).await?.into_owned();
            try_to_retire(&plan, &successors, &connector, attempt).await
        };
        let retired = retired.await;
        match retired {
            Ok(()) => return info!(link = %plan.key, "link retired"),
            Err(error) if error.is_refusal() || Instant::now() >= deadline => {
                return warn!(link = %plan.key, %error, "the upstream may still hold messages for a removed link");
            }
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

async fn try_to_retire(
    plan: &LinkPlan,
    successors: &[LinkPlan],
    connector: &Connector,
    attempt: usize,
) -> Result<(), LinkError> {
    let (client, uri) = connect(plan, connector, attempt).await?;
    let From::Federated(from) = &plan.source.from else {
        if supports_links(client.server_properties()) {
            let consumer = with(&plan.source.consumer, "x-priority", Value::I32(ONLY_RESERVED));
            return drain(plan, SourcePlan { consumer, ..plan.source.clone() }, Extent::Reserved, connector).await;
        }
        return Ok(());
    };
    for successor in successors {
        if has_upstream(successor, (&client, &uri), connector, attempt).await? {
            // The successor takes over the buffer, and replaces its bindings without a gap.
            return Ok(());
        }
    }
    binder::unbind_all(client, from).await.map_err(LinkError::source)?;
    let delete = |is_conditional: bool| {
        let queue = ShortStr::truncated(&from.queue.name);
        let uri = &uri;
        async move {
            let mut client = connector.connect(uri, &plan.key.to_string()).await?;
            let delete =
                queue::Delete { queue, if_empty: is_conditional, if_unused: is_conditional, ..Default::default() };
            client.call(CHANNEL, &delete).await?;
            client.close().await
        }
    };
    let code = match delete(true).await {
        Err(ClientError::Closed { code: code @ (NOT_EMPTY | NOT_IMPLEMENTED), .. }) => code,
        deleted => return deleted.map_err(LinkError::source),
    };
    let buffer = From::Queue(QueuePlan::existing(&from.queue.name));
    drain(plan, SourcePlan { from: buffer, ..plan.source.clone() }, Extent::UntilEmpty, connector).await?;
    // The queue is unbound, and was empty when the link closed its connection.
    match delete(code != NOT_IMPLEMENTED).await {
        // The upstream has yet to notice that an earlier connection of the link is gone.
        Err(ClientError::Closed { code: NOT_EMPTY, .. }) => Err(LinkError::OutOfOrder),
        deleted => deleted.map_err(LinkError::source),
    }
}

async fn connect(plan: &LinkPlan, connector: &Connector, attempt: usize) -> Result<(Client, Uri), LinkError> {
    let uri = ends::source_uri(plan, attempt)?;
    let client = connector.connect(&uri, &plan.key.to_string()).await.map_err(LinkError::source)?;
    if let Some(site) = &plan.source.site {
        site.check_name(&client)?;
    }
    Ok((client, uri))
}

/// Whether a link's upstream is the cluster and virtual host of this connection.
async fn has_upstream(
    plan: &LinkPlan,
    (client, uri): (&Client, &Uri),
    connector: &Connector,
    attempt: usize,
) -> Result<bool, LinkError> {
    if plan.source.uris.iter().all(|theirs| theirs.vhost != uri.vhost) {
        return Ok(false);
    }
    let name = ends::cluster_name(client);
    if let Some(site) = &plan.source.site {
        return Ok(site.name == name);
    }
    let (theirs, _) = connect(plan, &connector.acting_as(plan.authority.principal()), attempt).await?;
    let is_same = ends::cluster_name(&theirs) == name;
    theirs.close().await.map(|()| is_same).map_err(LinkError::source)
}

async fn drain(plan: &LinkPlan, source: SourcePlan, extent: Extent, connector: &Connector) -> Result<(), LinkError> {
    let plan = LinkPlan { source, extent, marks: plan.confined_marks(), ..plan.clone() };
    let state = LinkState::default();
    let stop = CancellationToken::new();
    match link::run(&plan, connector, &state, &stop).await {
        Ended::Done => Ok(()),
        Ended::Stopped | Ended::Failed => Err(LinkError::Undelivered(state.trouble().unwrap_or_default())),
    }
}
