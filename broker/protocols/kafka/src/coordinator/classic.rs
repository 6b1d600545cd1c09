//! Requests of the members of classic groups.

use warren_catalog::Verb;
use warren_coordinator::group::Caller;
use warren_kafka::ErrorCode;
use warren_kafka::messages::{heartbeat, join_group, leave_group, sync_group};

use super::code_of;
use crate::session::Call;

/// The Java consumer fails if `SyncGroup` or `Heartbeat` returns `COORDINATOR_LOAD_IN_PROGRESS`.
fn retriable(code: ErrorCode) -> ErrorCode {
    if code == ErrorCode::COORDINATOR_LOAD_IN_PROGRESS { ErrorCode::COORDINATOR_NOT_AVAILABLE } else { code }
}

pub(crate) async fn join_group(call: Call, request: join_group::Request) -> join_group::Response {
    let id = request.group_id.clone();
    let member_id = request.member_id.clone();
    let joined = async { call.session.group(&id, Verb::Read).await?.join(request, call.version, call.client()).await };
    joined.await.unwrap_or_else(|error_code| join_group::Response { error_code, member_id, ..Default::default() })
}

pub(crate) async fn sync_group(Call { session, .. }: Call, request: sync_group::Request) -> sync_group::Response {
    let id = request.group_id.clone();
    let synced = async { session.group(&id, Verb::Read).await?.sync(request).await };
    synced.await.unwrap_or_else(|code| sync_group::Response { error_code: retriable(code), ..Default::default() })
}

pub(crate) async fn heartbeat(Call { session, .. }: Call, request: heartbeat::Request) -> heartbeat::Response {
    let heartbeat::Request { group_id, generation_id: epoch, member_id, group_instance_id: instance_id } = request;
    let caller = Caller { member_id, instance_id, epoch };
    let result = async { session.group(&group_id, Verb::Read).await?.classic_heartbeat(caller).await }.await;
    heartbeat::Response { error_code: retriable(code_of(&result)), throttle_time_ms: 0 }
}

pub(crate) async fn leave_group(call: Call, request: leave_group::Request) -> leave_group::Response {
    let leave_group::Request { group_id, member_id, members } = request;
    let is_single = call.version < 3;
    let members = if is_single { vec![leave_group::Member { member_id, ..Default::default() }] } else { members };
    match async { call.session.group(&group_id, Verb::Read).await?.leave(members).await }.await {
        Ok(members) => {
            let error_code = members.first().filter(|_| is_single).map(|it| it.error_code).unwrap_or_default();
            leave_group::Response { error_code, members, throttle_time_ms: 0 }
        }
        Err(error_code) => leave_group::Response { error_code, ..Default::default() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_see_a_loading_coordinator_as_unavailable() {
        assert_eq!(retriable(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS), ErrorCode::COORDINATOR_NOT_AVAILABLE);
        for code in [ErrorCode::NONE, ErrorCode::NOT_COORDINATOR, ErrorCode::REBALANCE_IN_PROGRESS] {
            assert_eq!(retriable(code), code);
        }
    }
}
