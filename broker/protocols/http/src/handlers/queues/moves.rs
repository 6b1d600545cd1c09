//! Moves or redrives the ready messages of a queue. This module reads the requests, and orders one batch after another
//! from the leader of each partition.

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use tokio::time::{Instant, sleep};
use warren_definitions::fields::{Body, Field, Kind, optional, required};
use warren_http_client::model::{MessagesRemoved, RedriveRow};
use warren_types::QueueId;

use super::leader::{self, Destination, Order, Outcome, Work};
use super::removal::Batch;
use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::messages;
use crate::state::Api;

const COUNT: Field = optional("count", Kind::Number, "the maximum number of messages");
/// Fields of the body that moves messages unchanged.
pub(crate) const MOVE: &[Field] = &[required("to", Kind::Text, "the target queue, in the same virtual host"), COUNT];
/// Fields of the body that redrives messages.
pub(crate) const REDRIVE: &[Field] = &[
    optional("to", Kind::Text, "the destination queue; default: the queue that first dead-lettered each message"),
    COUNT,
];

/// The most messages of one batch.
const MAX_BATCH: u64 = 1_000;
/// A request starts no batch after this time, so that its client gets an answer.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The time between two attempts to reach a leader, before anything is moved.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const UNEXPECTED: &str = "the queue's leader gave an unexpected answer";

type Named = Path<(String, String)>;

pub(crate) async fn transfer(
    user: User,
    api: Api,
    Path((vhost, queue)): Named,
    bytes: Bytes,
) -> ApiResult<Json<RedriveRow>> {
    let body = Body::read(&bytes, MOVE)?;
    let limit = limit(&body)?;
    let destination = Destination::Queue(body.text_or_empty("to").to_owned());
    Move { api, user, vhost, queue, destination }.run(limit).await.map(Json)
}

pub(crate) async fn redrive(
    user: User,
    api: Api,
    Path((vhost, queue)): Named,
    bytes: Bytes,
) -> ApiResult<Json<RedriveRow>> {
    let body = Body::read(&bytes, REDRIVE)?;
    let limit = limit(&body)?;
    // This route reports a missing permission to write as a publish does, and a stream as a get does.
    user.resolve(|| messages::queue(&api, &user, &vhost, &queue)).await?;
    user.resolve(|| user.access(&vhost).check_any_queue(&api.cluster.catalog())).await.map_err(messages::refused)?;
    let destination = Destination::Redrive(body.text("to").map(str::to_owned));
    Move { api, user, vhost, queue, destination }.run(limit).await.map(Json)
}

fn limit(body: &Body) -> ApiResult<u64> {
    let count = body.number("count").map_or(Ok(u64::MAX), u64::try_from);
    count.map_err(|_| ApiError::bad_request("`count` must not be negative"))
}

/// One request.
struct Move {
    api: Api,
    user: User,
    vhost: String,
    queue: String,
    destination: Destination,
}

impl Move {
    /// Examines at most `limit` messages, and no more than each partition had at the start. So it ends even if the moved
    /// messages keep returning.
    async fn run(&self, mut limit: u64) -> ApiResult<RedriveRow> {
        let Self { api, user, vhost, queue, destination } = self;
        let deadline = Instant::now() + TIMEOUT;
        let partitions = user.resolve(|| leader::authorize(api, user, vhost, queue, Some(destination))).await?;
        let mut shares = Vec::new();
        for partition in partitions {
            let share = self.count(partition, deadline).await.map_err(ApiError::unavailable)?.min(limit);
            limit -= share;
            shares.push((partition, share));
        }
        let mut row = RedriveRow { more: shares.iter().map(|(_, share)| share).sum(), ..RedriveRow::default() };
        for (partition, share) in shares {
            if let Err(why) = self.move_share(partition, share, deadline, &mut row).await {
                // With `more`, a client would repeat the request.
                let remaining = std::mem::take(&mut row.more);
                row.left.extend((remaining > 0).then_some((why, remaining)));
                break;
            }
        }
        Ok(row)
    }

    /// The number of ready messages in a partition. Waits for a failover until the deadline.
    async fn count(&self, partition: QueueId, deadline: Instant) -> Result<u64, String> {
        loop {
            match self.send(partition, Work::Count).await {
                Ok(Outcome::Ready(ready)) => return Ok(ready),
                Ok(_) => return Err(UNEXPECTED.to_owned()),
                Err(why) if Instant::now() >= deadline => return Err(why),
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Examines up to `share` messages of a partition, and counts them in `row`.
    ///
    /// # Errors
    /// The reason why the move must not continue with the messages that `row.more` counts.
    async fn move_share(
        &self,
        partition: QueueId,
        mut share: u64,
        deadline: Instant,
        row: &mut RedriveRow,
    ) -> Result<(), String> {
        let mut from = 0;
        while share > 0 && Instant::now() < deadline {
            let count = share.min(MAX_BATCH) as usize;
            let work = Work::MoveReady { from, count, destination: self.destination.clone() };
            let Outcome::Moved(Batch { moved, left, has_failed, last }) = self.send(partition, work).await? else {
                return Err(UNEXPECTED.to_owned());
            };
            let read = moved.len() + left.values().map(Vec::len).sum::<usize>();
            // If no message follows, consumers have taken the rest.
            let examined = if last.is_some() { share.min(read as u64) } else { share };
            share -= examined;
            row.more -= examined;
            row.moved += moved.len() as u64;
            for (why, offsets) in left {
                *row.left.entry(why).or_default() += offsets.len() as u64;
            }
            if has_failed {
                return Err(MessagesRemoved::STOPPED.to_owned());
            }
            from = last.map_or(from, |last| last + 1);
        }
        Ok(())
    }

    async fn send(&self, partition: QueueId, work: Work) -> Result<Outcome, String> {
        let order = Order { vhost: self.vhost.clone(), queue: self.queue.clone(), partition, work };
        leader::send(&self.api, &self.user, order).await
    }
}
