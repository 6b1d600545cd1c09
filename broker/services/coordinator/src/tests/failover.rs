use std::time::Duration;

use tokio::time::sleep;
use warren_kafka::ErrorCode;

use super::classic::{join_request, sync_request};
use super::cluster::{LIMITS, STREAMS, TABLE, start, start_with};
use super::{caller, committed};
use crate::GroupHandle;
use crate::group::{Caller, Client};
use crate::limits::Limits;
use crate::ports::Position;

pub(super) async fn join(group: GroupHandle<'_>) -> Result<Caller, ErrorCode> {
    let joined = group.join(join_request("", None, "t"), 3, Client::default()).await?;
    group.sync(sync_request(&joined)).await?;
    Ok(caller(&joined.member_id, joined.generation_id))
}

async fn commit(group: GroupHandle<'_>, member: &Caller, offset: i64) -> Result<(), ErrorCode> {
    group.commit_offsets(member.clone(), vec![(STREAMS[0], committed(offset))]).await?[0]
}

#[tokio::test(start_paused = true)]
async fn a_new_coordinator_continues_the_generation_and_expires_absent_members() {
    let (node, [first, second]) = start(0);
    let member = join(first.group("/", "g")).await.unwrap();
    assert_eq!(second.group("/", "g").classic_heartbeat(member.clone()).await, Err(ErrorCode::NOT_COORDINATOR));
    node.world.lock().coordinators = vec![1];
    assert_eq!(first.group("/", "g").classic_heartbeat(member.clone()).await, Err(ErrorCode::NOT_COORDINATOR));
    assert_eq!(commit(second.group("/", "g"), &member, 5).await, Ok(()));

    node.world.lock().coordinators = vec![0];
    sleep(Duration::from_secs(15)).await;
    assert_eq!(first.groups("/").await.unwrap()[0].state, "Empty");
    sleep(Duration::from_secs(610)).await;
    assert!(first.groups("/").await.unwrap().is_empty() && first.active.lock().is_empty());
    assert_eq!(node.with(STREAMS[0], |stream| stream.positions[&b"g"[..]].offset), 5);
}

#[tokio::test(start_paused = true)]
async fn a_deposed_coordinator_cannot_commit_for_a_member_that_was_replaced() {
    for (supports_index, delays_entry) in [(false, false), (true, false), (true, true)] {
        let (node, [first, second]) = start(0);
        node.world.lock().supports_index = supports_index;
        let set_delay = |seconds| match &mut *node.world.lock() {
            world if delays_entry => world.entry_delay = Duration::from_secs(seconds),
            world => world.offset_delay = Duration::from_secs(seconds),
        };
        let zombie = join(first.group("/", "g")).await.unwrap();
        set_delay(5);
        let coordinator = first.clone();
        let member = zombie.clone();
        let delayed = tokio::spawn(async move { commit(coordinator.group("/", "g"), &member, 1).await });
        sleep(Duration::from_secs(2)).await;

        set_delay(0);
        node.world.lock().coordinators = vec![0, 1];
        let group = second.group("/", "g");
        let id = zombie.member_id.clone();
        group.call(move |active| active.group.leave(&id, None, active.now)).await.unwrap();
        commit(group, &join(group).await.unwrap(), 9).await.unwrap();
        // A commit whose entry was written in time has succeeded, although its stream got it late.
        let expected = if supports_index && !delays_entry { Ok(()) } else { Err(ErrorCode::NOT_COORDINATOR) };
        assert_eq!(delayed.await.unwrap(), expected);
        assert!(commit(first.group("/", "g"), &zombie, 2).await.is_err());
        sleep(Duration::from_secs(10)).await;
        assert_eq!(node.with(STREAMS[0], |stream| stream.positions[&b"g"[..]].offset), 9);
        assert_eq!(group.fetch_offsets(None).await.unwrap()[&STREAMS[0]], Ok(committed(9)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_virtual_host_refuses_new_groups_only() {
    let (node, [coordinator, _]) = start_with(0, Limits { max_groups: 16, ..LIMITS });
    let member = join(coordinator.group("/", "old")).await.unwrap();
    let filler = (1..16).map(|nth| (format!("g{nth}").into(), Position::default()));
    node.with(TABLE, |table| table.positions.extend(filler));
    assert_eq!(join(coordinator.group("/", "new")).await, Err(ErrorCode::GROUP_MAX_SIZE_REACHED));
    assert_eq!(commit(coordinator.group("/", "old"), &member, 1).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_record_is_reported() {
    let (node, [coordinator, _]) = start(0);
    node.with(TABLE, |table| table.positions.insert("gbroken".into(), Position::default()));
    assert!(coordinator.groups("/").await.unwrap().is_empty());
    assert!(node.world.lock().unreadable[0].contains("group 'broken'"));
}
