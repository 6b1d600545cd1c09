//! Trace context propagation: messages that a handler sends inherit the trace of the message that it handles.

use std::collections::BTreeMap;
use std::future::Future;

use serde_json::Value as Json;

use crate::message::{Delivery, TRACE_PARENT};

/// The headers of the W3C trace context.
const HEADERS: [&str; 2] = [TRACE_PARENT, "tracestate"];

tokio::task_local! {
    static HANDLED: BTreeMap<String, Json>;
}

/// The trace context headers that a new message inherits.
pub(crate) fn inherited() -> BTreeMap<String, Json> {
    HANDLED.try_with(Clone::clone).unwrap_or_default()
}

/// Runs a handler with the trace context of its delivery.
pub(crate) fn within<F: Future>(delivery: &Delivery, handling: F) -> impl Future<Output = F::Output> {
    let context = HEADERS.iter().filter_map(|name| Some(((*name).to_owned(), delivery.header(name)?.clone())));
    HANDLED.scope(context.collect(), handling)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Message;

    #[tokio::test]
    async fn messages_from_a_handler_inherit_its_trace_context() {
        let sent = Message::to_queue("q").trace_parent("00-a-b-01").header("tenant", "acme").encode().unwrap();
        let delivery = Delivery::new("q", "", "q", false, (sent.properties, sent.body));
        let (next, other) = within(&delivery, async {
            (Message::to_queue("next"), Message::to_queue("other").trace_parent("00-c-d-01"))
        })
        .await;
        assert_eq!(next.fields.headers, BTreeMap::from([("traceparent".to_owned(), "00-a-b-01".into())]));
        assert_eq!(other.fields.headers["traceparent"], "00-c-d-01");
        assert!(Message::to_queue("later").fields.headers.is_empty());
    }
}
