//! Definitions of shovels.

use serde_json::json;

use super::*;

fn read(value: Json) -> Result<LinkPlan, PlanError> {
    let definition = Definition::read(value)?;
    plan("here", "v", "s", Origin::Parameter, definition)
}

#[test]
fn rabbitmqs_spellings_are_accepted() {
    let plan = read(json!({
        "src-uri": "amqp://a?locale=en", "src-queue": "q", "dest-uri": "amqp://b", "internal": false,
        "src-queue-args": [], "dest-publish-properties": [], "prefetch-count": 5, "src-prefetch-count": 100_000,
    }));
    assert_eq!(plan.unwrap().source.prefetch, u16::MAX);
}

#[test]
fn rabbitmqs_example_is_a_plan() {
    let plan = read(json!({
        "src-protocol": "amqp091", "src-uri": "amqp:///", "src-queue": "my-queue",
        "dest-protocol": "amqp091", "dest-uri": ["amqp://remote-server", "amqp://other:5673/x"],
        "dest-queue": "another-queue", "dest-queue-args": {"x-queue-type": "quorum"},
    }))
    .unwrap();
    assert_eq!((plan.ack, plan.extent, plan.source.prefetch), (AckMode::OnConfirm, Extent::Forever, 1000));
    assert_eq!(plan.reconnect, Some(Duration::from_secs(1)));
    assert!(plan.source.uris[0].is_local());
    assert_eq!(plan.target.uris[1].vhost, "x");
    assert!(matches!(&plan.target.to, To::Queue(queue) if queue.name == "another-queue"
            && queue.arguments.as_ref().unwrap().get("x-queue-type") == Some(Value::from("quorum"))));
}

#[test]
fn a_uri_without_a_vhost_is_the_default_one_wherever_the_shovel_is() {
    for (uri, vhost) in [("amqp://", "/"), ("amqp://far", "/"), ("amqp:///w", "w"), ("amqp:///v", "v")] {
        let plan = read(json!({"src-uri": uri, "src-queue": "a", "dest-uri": uri, "dest-queue": "b"})).unwrap();
        assert_eq!((plan.source.uris[0].vhost.as_str(), plan.target.uris[0].vhost.as_str()), (vhost, vhost));
    }
}

#[test]
fn rabbitmqs_delete_after_and_consumer_name_are_accepted() {
    let with = |more: Json| {
        let mut value = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"});
        value.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        read(value)
    };
    assert_eq!(with(json!({"delete-after": 0})).unwrap().extent, Extent::Messages(0));
    let plan = with(json!({"ack-mode": "no-ack", "src-delete-after": "queue-length"})).unwrap();
    assert_eq!((plan.ack, plan.extent), (AckMode::NoAck, Extent::QueueLength));
    assert!(with(json!({"ack-mode": "no-ack", "src-delete-after": 5})).unwrap_err().to_string().contains("no-ack"));
    assert_eq!(with(json!({"src-consumer-name": "me"})).unwrap().source.tag, Some("me".to_owned()));
    let lifetime =
        |seconds| with(json!({"src-delete-after-duration": seconds})).map(|plan| plan.lifetime).map_err(drop);
    assert_eq!(lifetime(3600), Ok(Some(Duration::from_secs(3600))));
    assert_eq!(lifetime(1), Ok(Some(Duration::from_secs(15))));
    assert!(lifetime(-1).is_err());
}

#[test]
fn a_shovel_that_loops_is_rejected() {
    let plan = |src: &str, dest: &str, more: Json| {
        let mut value = json!({"src-uri": src, "dest-uri": dest});
        value.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        read(value)
    };
    let circles = [
        json!({"src-queue": "a"}),
        json!({"src-queue": "a", "dest-queue": "a"}),
        json!({"src-queue": "a", "dest-exchange": "", "dest-exchange-key": "a"}),
        json!({"src-exchange": "e", "src-exchange-key": "k"}),
        json!({"src-exchange": "e", "src-exchange-key": "k", "dest-exchange": "e", "dest-exchange-key": "k"}),
    ];
    for more in circles {
        for uri in ["amqp://", "amqp://far/v"] {
            assert!(plan(uri, uri, more.clone()).unwrap_err().to_string().contains("loop back"), "{uri} {more}");
        }
        assert!(plan("amqp://", "amqp:///w", more.clone()).is_ok(), "another vhost: {more}");
        let mut ends = more.clone();
        ends["src-delete-after"] = json!("queue-length");
        assert!(plan("amqp://", "amqp://", ends).is_ok(), "once through: {more}");
    }
    assert!(plan("amqp://", "amqp://", json!({"src-queue": "a", "dest-exchange": "e"})).is_ok());
    assert!(plan("amqp://", "amqp://", json!({"src-queue": "a", "dest-exchange-key": "b"})).is_ok());
}

#[test]
fn old_names_of_keys_are_read() {
    let plan = read(json!({
        "src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-exchange": "x",
        "prefetch-count": 7, "delete-after": "queue-length", "add-forward-headers": true, "reconnect-delay": 0,
        "publish-properties": {"delivery_mode": 2, "headers": {"k": 1}},
    }))
    .unwrap();
    assert_eq!((plan.source.prefetch, plan.extent, plan.reconnect), (7, Extent::QueueLength, None));
    assert_eq!(plan.to_exchange(), (Some("x".to_owned()), None));
    assert_eq!(plan.marks.passed.unwrap().1.get("shovelled-by"), Some(Value::from("here")));
    assert_eq!(plan.marks.properties.0.delivery_mode, Some(2));
}

impl LinkPlan {
    fn to_exchange(&self) -> (Option<String>, Option<String>) {
        match &self.target.to {
            To::Exchange { name, key } => (name.clone(), key.clone()),
            To::Queue(_) => (None, None),
        }
    }
}

#[test]
fn errors_name_the_invalid_key() {
    let good = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://h", "dest-queue": "b"});
    assert!(read(good.clone()).is_ok());
    for (key, value, complaint) in [
        ("src-exchange", json!("e"), "Cannot specify"),
        ("src-uri", json!("http://h"), "src-uri"),
        ("src-uri", json!([]), "src-uri"),
        ("src-protocol", json!("mqtt"), "not supported"),
        ("src-address", json!("q"), "src-address is not supported with this src-protocol"),
        ("ack-mode", json!("sometimes"), "ack-mode"),
        ("src-delete-after", json!(-1), "src-delete-after"),
        ("src-delete-after", json!("soon"), "src-delete-after"),
        ("prefetch-count", json!(-1), "invalid value"),
        ("reconnect-delay", json!(-1), "reconnect-delay"),
        ("publish-properties", json!({"colour": 1}), "unknown property"),
        ("publish-properties", json!({"priority": "high"}), "invalid value"),
        ("unheard-of", json!(1), "unknown field"),
    ] {
        let mut bad = good.clone();
        bad[key] = value;
        let error = read(bad).unwrap_err().to_string();
        assert!(error.contains(complaint), "{key}: {error}");
    }
}

#[test]
fn amqp10_ends_are_checked() {
    let good = json!({
        "src-protocol": "amqp10", "src-uri": "amqp://activemq", "src-address": "orders",
        "dest-protocol": "amqp10", "dest-uri": "amqp:///v", "dest-address": "/exchanges/x/a%2Fb",
    });
    let plan = read(good.clone()).unwrap();
    assert_eq!((plan.source.address.as_deref(), plan.source.uris[0].username.as_str()), (Some("orders"), ""));
    assert_eq!(plan.to_exchange(), (Some("x".to_owned()), Some("a/b".to_owned())));
    for (change, complaint) in [
        (json!({"src-address": null}), "src-address: expected"),
        (json!({"src-uri": "amqp://"}), "expected /queues/NAME"),
        (json!({"dest-address": "orders"}), "expected /queues/NAME"),
        (json!({"src-queue": "q"}), "src-queue is not supported"),
        (json!({"publish-properties": {}}), "dest-publish-properties is not supported"),
        (json!({"src-delete-after": "queue-length"}), "'queue-length' is not supported"),
        (json!({"dest-protocol": null, "dest-address": null}), "dest-exchange: expected"),
        (json!({"dest-uri": "amqp://activemq", "dest-address": "orders"}), "loop back"),
        (json!({"dest-properties": {"colour": "red"}}), "dest-properties: colour"),
        (json!({"dest-properties": {"group_sequence": -1}}), "dest-properties: group_sequence"),
        (json!({"dest-application-properties": {"a": [1]}}), "dest-application-properties: a"),
        (json!({"dest-message-annotations": {"a": 1}}), "x-"),
    ] {
        let mut bad = good.clone();
        bad.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let error = read(bad).unwrap_err().to_string();
        assert!(error.contains(complaint), "{change}: {error}");
    }
}
