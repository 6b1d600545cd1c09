//! Requests of a group's members and operators. All errors are Kafka's codes. A node that is not the coordinator
//! returns `NOT_COORDINATOR`, and a request with an unknown outcome `COORDINATOR_NOT_AVAILABLE`.

use warren_kafka::ErrorCode;
use warren_kafka::messages::{join_group, leave_group, sync_group};
use warren_types::QueueId;

use crate::Coordinator;
use crate::active::Active;
use crate::group::{Answer, Caller, Client, Group, GroupSummary, Heartbeat, HeartbeatReply, Join, Subscription};
use crate::records::Records;

/// The longest part of a client ID that a member ID repeats, in characters.
const MEMBER_ID_PREFIX: usize = 64;

/// One group, which need not exist.
#[derive(Clone, Copy)]
pub struct GroupHandle<'a> {
    pub(crate) coordinator: &'a Coordinator,
    pub(crate) vhost: &'a str,
    pub(crate) id: &'a str,
}

impl Coordinator {
    /// The group of this ID. The caller checks the user's permissions.
    #[must_use]
    pub const fn group<'a>(&'a self, vhost: &'a str, id: &'a str) -> GroupHandle<'a> {
        GroupHandle { coordinator: self, vhost, id }
    }

    /// The groups that have members, or had them recently.
    ///
    /// # Errors
    /// This node is not the coordinator, or the coordinator stream is unavailable.
    pub async fn groups(&self, vhost: &str) -> Result<Vec<GroupSummary>, ErrorCode> {
        let term = self.cluster.term(vhost).ok_or(ErrorCode::NOT_COORDINATOR)?;
        let all = Records { cluster: &*self.cluster, stream: term.stream }.list::<Group>().await?;
        Ok(all.iter().map(|(id, stored)| stored.state.summary(id)).collect())
    }
}

impl Client {
    /// A new member ID for this client.
    #[must_use]
    pub fn new_member_id(&self) -> String {
        let prefix: String = self.id.chars().take(MEMBER_ID_PREFIX).collect();
        format!("{prefix}-{:032x}", rand::random::<u128>())
    }
}

impl GroupHandle<'_> {
    pub(crate) async fn call<T: Send + 'static>(
        self,
        request: impl FnOnce(&mut Active) -> Result<T, ErrorCode> + Send + 'static,
    ) -> Result<T, ErrorCode> {
        self.coordinator.call(self.vhost, self.id, request).await
    }

    /// Joins a classic group, and waits for its next generation.
    ///
    /// # Errors
    /// Those of `JoinGroup`. `MEMBER_ID_REQUIRED` is returned in the response, with the ID.
    pub async fn join(
        self,
        request: join_group::Request,
        version: i16,
        client: Client,
    ) -> Result<join_group::Response, ErrorCode> {
        let join = Join { request, version, new_id: client.new_member_id(), client };
        let enter =
            |active: &mut Active| active.wait(|group, ticket, now| group.join_classic()?.join(join, ticket, now));
        match self.call(enter).await?.await {
            Ok(Ok(Answer::Joined(response))) => Ok(response),
            Ok(Err(error)) => Err(error),
            _ => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// Waits for a member's assignment in a classic group.
    ///
    /// # Errors
    /// Those of `SyncGroup`.
    pub async fn sync(self, request: sync_group::Request) -> Result<sync_group::Response, ErrorCode> {
        let enter = |active: &mut Active| active.wait(|group, ticket, now| group.classic()?.sync(request, ticket, now));
        match self.call(enter).await?.await {
            Ok(Ok(Answer::Synced(response))) => Ok(response),
            Ok(Err(error)) => Err(error),
            _ => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// Extends the session of a classic group's member.
    ///
    /// # Errors
    /// Those of `Heartbeat`, such as `REBALANCE_IN_PROGRESS`.
    pub async fn classic_heartbeat(self, caller: Caller) -> Result<(), ErrorCode> {
        self.call(move |active| active.group.classic()?.heartbeat(&caller, active.now)).await
    }

    /// Extends a member's session without any other effect, in a group of either protocol.
    ///
    /// # Errors
    /// This node is not the coordinator.
    pub async fn renew(self, member_id: String) -> Result<(), ErrorCode> {
        self.call(move |active| {
            active.group.renew(&member_id, active.now);
            Ok(())
        })
        .await
    }

    /// Removes members from a group of either protocol, and returns the result for each.
    ///
    /// # Errors
    /// This node is not the coordinator, or the outcome is unknown.
    pub async fn leave(self, members: Vec<leave_group::Member>) -> Result<Vec<leave_group::MemberResult>, ErrorCode> {
        let leave = |active: &mut Active, leave_group::Member { member_id, group_instance_id, .. }| {
            let result = active.group.leave(&member_id, group_instance_id.as_deref(), active.now);
            let error_code = result.err().unwrap_or(ErrorCode::NONE);
            leave_group::MemberResult { member_id, group_instance_id, error_code }
        };
        self.call(move |active| Ok(members.into_iter().map(|member| leave(active, member)).collect())).await
    }

    /// The subscription of a consumer group's member; empty for an unknown member.
    ///
    /// # Errors
    /// This node is not the coordinator.
    pub async fn subscription(self, member_id: String) -> Result<Subscription, ErrorCode> {
        self.call(move |active| match &active.group {
            Group::Consumer(group) => Ok(group.members().get(&member_id).map(|it| it.subscription.clone())),
            Group::Classic(_) => Ok(None),
        })
        .await
        .map(Option::unwrap_or_default)
    }

    /// Handles the heartbeat of a consumer group's member.
    ///
    /// # Errors
    /// Those of `ConsumerGroupHeartbeat`.
    pub async fn consumer_heartbeat(self, heartbeat: Heartbeat) -> Result<HeartbeatReply, ErrorCode> {
        self.call(|active| active.group.consumer_heartbeat(heartbeat, active.now)).await
    }

    /// A copy of the group; `None` if it has not had members recently.
    ///
    /// # Errors
    /// This node is not the coordinator.
    pub async fn describe(self) -> Result<Option<Group>, ErrorCode> {
        self.call(|active| Ok((active.version.is_some() || !active.group.is_empty()).then(|| active.group.clone())))
            .await
    }

    /// Deletes an empty group with its offsets in these streams. Returns whether it had any other state.
    ///
    /// # Errors
    /// `NON_EMPTY_GROUP`, this node is not the coordinator, or the outcome is unknown.
    pub async fn delete(self, streams: &[QueueId]) -> Result<bool, ErrorCode> {
        let is_empty = |group: &Group| if group.is_empty() { Ok(()) } else { Err(ErrorCode::NON_EMPTY_GROUP) };
        let deletions = streams.iter().map(|stream| (*stream, None)).collect();
        self.write(deletions, move |active| is_empty(&active.group)).await?.into_iter().collect::<Result<(), _>>()?;
        self.call(move |active| {
            is_empty(&active.group)?;
            active.is_deleted = true;
            Ok(active.version.is_some())
        })
        .await
    }
}
