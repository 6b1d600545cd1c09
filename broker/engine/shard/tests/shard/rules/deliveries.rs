//! Every kind of delivery carries the message's annotations, and is traced and counted.

use warren_queue::FORMAT_3;
use warren_queue_messages::{ReadFrom, Reading};

use super::*;

/// The counters `delivered`, `delivered_no_ack`, `got` and `redelivered`.
type Counters = [u64; 4];

/// Annotates and returns a message, and then sends the request for the next delivery. Returns whether that delivery has
/// the annotation, its `redelivered` flag in the trace, and the increase of the counters.
fn deliver_annotated(request: impl FnOnce(ConsumerSpec) -> Local) -> (bool, Option<bool>, Counters) {
    let counters = |node: &mut Node| {
        let totals = node.status().totals;
        [totals.delivered, totals.delivered_no_ack, totals.got, totals.redelivered]
    };
    let mut node = Node::new(Rules { cluster_version: FORMAT_3, traced: true, ..Rules::default() });
    node.publish_all(&["a"]);
    let (offset, _) = node.get().unwrap();
    node.request(Local::Annotate(offset, vec![("x-opt-reason".into(), Bytes::from_static(b"\xa1\x04busy"))]));
    node.request(Local::Return(vec![offset]));
    let before = counters(&mut node);
    let key = node.key();
    let message = node.request(request(ConsumerSpec::new(key))).into_iter().find_map(|reply| match reply {
        ToChannel::Deliver { message, .. } | ToChannel::Got { found: Some((_, _, message, _)), .. } => Some(message),
        ToChannel::Read { mut messages, .. } => messages.pop().map(|(_, message)| message),
        _ => None,
    });
    let is_annotated = warren_amqp::encoded_header(&message.unwrap().properties, "x-opt-reason").is_some();
    let traced = node.traces.iter().find_map(|event| match event {
        TraceEvent::Delivered { to, redelivered } if *to == key => Some(*redelivered),
        _ => None,
    });
    let after = counters(&mut node);
    (is_annotated, traced, std::array::from_fn(|nth| after[nth] - before[nth]))
}

fn consume(spec: ConsumerSpec) -> Local {
    Local::Consume { spec: Box::new(spec), cancel_on_failover: false }
}

#[test]
fn a_delivery_to_a_consumer_or_a_get_is_annotated_traced_and_counted() {
    assert_eq!(deliver_annotated(consume), (true, Some(true), [1, 0, 0, 1]));
    assert_eq!(deliver_annotated(|spec| Local::Get(spec.key)), (true, Some(true), [1, 0, 1, 1]));
}

#[test]
fn a_delivery_to_another_site_is_annotated_traced_and_counted() {
    let link = |spec| consume(ConsumerSpec { site: Some("paris".into()), prefetch: 1, ..spec });
    assert_eq!(deliver_annotated(link), (true, Some(true), [1, 0, 0, 1]));
}

#[test]
fn a_delivery_to_a_browser_is_annotated_traced_and_counted() {
    let reading = Some(Reading { from: ReadFrom::First, unacked: 0, filter: None, subscriber: None });
    let browser = |spec| consume(ConsumerSpec { reading, no_ack: true, ..spec });
    assert_eq!(deliver_annotated(browser), (true, Some(false), [1, 1, 0, 0]));
}
