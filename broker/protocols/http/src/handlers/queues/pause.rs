//! Pauses and resumes the deliveries of a queue, or of all partitions of a Kafka topic or super stream.

use std::time::Duration;

use axum::extract::Path;
use axum::http::StatusCode;
use warren_broker::clock;
use warren_broker::ports::ProposalError;
use warren_catalog::pause::{self, Pause};
use warren_catalog::{Capability, Command, Refusal, Verb};
use warren_http_client::model::Cause;
use warren_types::QueueId;

use super::reports::ask_led;
use crate::auth::User;
use crate::error::{ApiError, ApiResult, refusal};
use crate::state::Api;

/// How long the response waits for the leaders to apply the change, and how often it asks them.
const TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

type Named = Path<(String, String)>;

pub(crate) async fn pause(user: User, api: Api, Path((vhost, name)): Named) -> ApiResult<StatusCode> {
    set(&api, &user, &vhost, &name, true).await
}

pub(crate) async fn resume(user: User, api: Api, Path((vhost, name)): Named) -> ApiResult<StatusCode> {
    set(&api, &user, &vhost, &name, false).await
}

/// The commands that change the state, and the partitions that they concern.
fn plan(api: &Api, user: &User, vhost: &str, name: &str, is_paused: bool) -> ApiResult<(Vec<Command>, Vec<QueueId>)> {
    let catalog = api.cluster.catalog();
    // A topic that has grown from one partition shares its name with that partition.
    let named = catalog.queue_named(vhost, name);
    let topic = catalog.super_stream(vhost, name);
    let queues = match named {
        Ok(queue) if topic.iter().all(|(id, _)| *id != queue.0) => vec![queue],
        Err(missing) if topic.is_empty() => return Err(ApiError::missing(missing.to_string())),
        _ => topic,
    };
    let access = user.access(vhost);
    let mut commands = Vec::new();
    let mut partitions = Vec::new();
    for (id, queue) in queues {
        let permitted = access.check(&catalog, Verb::Configure, &access.queue(&queue.name));
        permitted.map_err(|error| refusal(&error.to_string()))?;
        match (is_paused, catalog.pause(queue)) {
            (true, None) => {
                commands.push(Pause { by: user.name.clone(), since: clock::wall() }.command(vhost, &queue.name))
            }
            (false, Some(_)) => commands.push(Command::ClearParameter { key: pause::key(vhost, &queue.name) }),
            _ => {}
        }
        partitions.extend(catalog.partitions(id).map(|(id, _)| id));
    }
    if is_paused && !catalog.supports(Capability::Pauses) {
        return Err(ApiError::bad_request("pausing a queue requires all nodes to run this version of Warren"));
    }
    Ok((commands, partitions))
}

async fn set(api: &Api, user: &User, vhost: &str, name: &str, is_paused: bool) -> ApiResult<StatusCode> {
    let (commands, partitions) = user.resolve(|| plan(api, user, vhost, name, is_paused)).await?;
    for command in commands {
        match api.cluster.propose(&user.name, command).await {
            // A concurrent request has resumed the queue.
            Ok(_) | Err(ProposalError::Refused(Refusal::UnknownParameter(_))) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The change is committed. A leader that does not answer applies it before its lease is renewed.
    let applied = async {
        loop {
            let responses = ask_led(api, &user.authorization, Some(&partitions)).await;
            let reports = responses.values().flatten().flatten().filter(|(id, _)| partitions.contains(&QueueId(**id)));
            if reports.into_iter().all(|(_, report)| (report.backlog.cause == Some(Cause::Paused)) == is_paused) {
                return;
            }
            tokio::time::sleep(POLL).await;
        }
    };
    let _ = tokio::time::timeout(TIMEOUT, applied).await;
    Ok(StatusCode::NO_CONTENT)
}
