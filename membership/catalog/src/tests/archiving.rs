use warren_policy::Archiving;

use super::*;
use crate::{Capability, KeptLocal};

const LOCAL: Option<Archiving> = Some(Archiving { local_bytes: None });
const OFFLOADING: Option<Archiving> = Some(Archiving { local_bytes: Some(1_000) });

fn policies(revision: u64, archiving: Option<Archiving>) -> Command {
    let policy = Policy { archiving, ..policy("p", "^a", 0, Replicas::Count(3), MinInSync::Majority) };
    Command::ApplyPolicies { revision, policies: vec![policy] }
}

fn archiving_world() -> World {
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: Capability::Archives.since() });
    world.ok(policies(1, OFFLOADING));
    world
}

#[test]
fn archiving_policies_wait_for_the_upgrade() {
    let mut world = World::of(3);
    world.state.version = Capability::Archives.since() - 1;
    assert!(world.state.reads_policies_of(&policies(1, None)));
    assert!(!world.state.reads_policies_of(&policies(1, LOCAL)));
}

#[test]
fn only_lasting_queues_and_the_hidden_queues_of_backups_are_archived() {
    let mut world = archiving_world();
    let process = process(1, 1);
    let live = live(&[1, 2, 3]);
    world.ok(Command::DeclareMqttStateStream { vhost: "/".into(), process, live: live.clone() });
    world.ok(Command::DeclareCoordinatorStream { vhost: "/".into(), process, live });
    let queues = [
        (world.declare(durable("a")), OFFLOADING),
        (world.declare(durable("b")), None),
        (world.declare(DeclareQueue { durable: false, ..durable("a.transient") }), None),
        (world.declare(DeclareQueue { exclusive: true, ..durable("a.exclusive") }), None),
        (world.state.mqtt_state_stream("/").unwrap(), LOCAL),
        (world.state.coordinator_stream("/").unwrap(), None),
    ];
    for (id, expected) in queues {
        assert_eq!(world.state.archiving(id), expected, "{}", world.queue(id).name);
    }
    world.ok(policies(2, None));
    for (id, before) in queues {
        assert_eq!(world.state.archiving(id), None);
        assert_eq!(world.changes.contains(&Change::Queue(id)), before.is_some(), "{}", world.queue(id).name);
    }
}

#[test]
fn features_that_need_a_message_index_keep_a_queue_local_until_the_upgrade() {
    for (kind, key, value, expected) in [
        ("classic", "x-max-priority", Value::I32(3), Some(KeptLocal::Upgrade)),
        ("classic", "x-message-ttl", Value::I32(3), Some(KeptLocal::Upgrade)),
        ("classic", "x-message-groups", Value::Bool(true), Some(KeptLocal::Upgrade)),
        ("classic", "x-message-deduplication", Value::Bool(true), Some(KeptLocal::Deduplication)),
        ("quorum", "x-max-length-bytes", Value::I32(3), Some(KeptLocal::Upgrade)),
        ("quorum", "x-max-length", Value::I32(3), None),
        ("stream", "x-max-length-bytes", Value::I32(3), None),
    ] {
        let mut world = archiving_world();
        let arguments = Arguments::from([("x-queue-type".to_owned(), Value::text(kind)), (key.to_owned(), value)]);
        let id = world.declare(DeclareQueue { arguments, ..durable(&format!("a.{kind}.{key}")) });
        assert_eq!(world.state.kept_local(id), expected, "{kind} {key}");
        assert_eq!(world.state.archiving(id), if expected.is_some() { LOCAL } else { OFFLOADING });
        world.ok(Command::RaiseVersion { to: Capability::MessageIndexes.since() });
        assert_eq!(world.state.kept_local(id), expected.filter(|it| *it != KeptLocal::Upgrade), "{kind} {key}");
        assert!(world.changes.contains(&Change::Queue(id)));
    }
}
