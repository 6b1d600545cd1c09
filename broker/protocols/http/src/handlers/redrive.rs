//! Moves dead letters back from a parking queue.

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use warren_broker::transfer::redrive::{Redrive, RedriveError, Redriven, run};
use warren_catalog::Refusal;
use warren_definitions::fields::{Body, Field, Kind, optional};
use warren_http_client::model::RedriveRow;

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::messages::{queue, refused};
use crate::state::Api;

/// Fields of the body.
pub(crate) const REDRIVE: &[Field] = &[
    optional("to", Kind::Text, "the destination queue; default: the queue that first dead-lettered each message"),
    optional("count", Kind::Number, "the maximum number of messages"),
];

/// A request takes no more messages after this time, so that its client gets an answer.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The additional time for messages in flight. An unconfirmed publish times out earlier.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(35);

pub(crate) async fn redrive(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
    bytes: Bytes,
) -> ApiResult<Json<RedriveRow>> {
    let body = Body::read(&bytes, REDRIVE)?;
    let max_messages = match body.number("count") {
        None => u64::MAX,
        Some(count) => u64::try_from(count).map_err(|_| ApiError::bad_request("`count` must not be negative"))?,
    };
    let from = user.resolve(|| queue(&api, &user, &vhost, &name)).await?;
    let to = body.text("to").map(str::to_owned);
    let redrive = Redrive { access: user.access(&vhost), from, to, max_messages, timeout: TIMEOUT };
    user.resolve(|| redrive.check(&*api.cluster)).await.map_err(|error| match error {
        RedriveError::Refused(error) => refused(error),
        RedriveError::Blocked(blocked) => blocked.into(),
    })?;
    {
        let catalog = api.cluster.catalog();
        if catalog.queue(from).is_some_and(|queue| catalog.pause(queue).is_some()) {
            return Err(ApiError::conflict(format!("queue '{name}' is paused: resume it first")));
        }
        if let Some(to) = &redrive.to {
            let found = catalog.queue_named(&vhost, to);
            let (target, _) =
                found.map_err(|missing: Refusal| ApiError::not_found(format!("NOT_FOUND - {missing}")))?;
            if target == from {
                return Err(ApiError::bad_request(format!("the messages are already in queue '{to}'")));
            }
        }
    }
    let late = |_| {
        ApiError::unavailable(
            "timed out waiting for a queue, which may have no leader; the remaining messages were not moved",
        )
    };
    let done = tokio::time::timeout(TIMEOUT + DRAIN_TIMEOUT, run(api.cluster.clone(), &redrive)).await.map_err(late)?;
    let Redriven { moved, left, more } = done?;
    Ok(Json(RedriveRow { moved, left, more }))
}
