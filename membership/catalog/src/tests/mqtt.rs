use super::*;
use crate::mqtt::STATE_STREAM;

#[test]
fn a_vhost_has_one_mqtt_state_stream_that_clients_cannot_reach() {
    let mut world = World::of(3);
    let declare = |vhost: &str| Command::DeclareMqttStateStream {
        vhost: vhost.into(),
        process: process(1, 1),
        live: live(&[1, 2, 3]),
    };
    world.refused(declare("missing"));
    world.ok(declare("/"));
    let id = world.state.mqtt_state_stream("/").unwrap();
    world.ok(declare("/"));
    assert_eq!(world.state.queues().map(|(id, _)| id).collect::<Vec<_>>(), [id]);
    assert!(world.queue(id).is_stream() && world.queue(id).is_mqtt_state_stream());

    assert!(world.state.queue_named("/", STATE_STREAM).is_err());
    let exchange = world.state.exchange("/", STATE_STREAM).unwrap();
    assert_eq!((exchange.history(), exchange.delay_queue(), exchange.internal), (None, None, true));
    world.refused(Command::DeleteExchange { vhost: "/".into(), name: STATE_STREAM.into(), if_unused: false });

    // A standby site replaces its copy in this way.
    world.ok(Command::DeleteQueue { queue: id, compared: None });
    assert_eq!(world.state.mqtt_state_stream("/"), None);
    world.ok(declare("/"));
    world.ok(Command::DeleteVhost { name: "/".into() });
    assert_eq!(world.state.queues().len(), 0);
}
