//! Streams the node's events to the operator. Nothing is declared, so this also works during an alarm or without a
//! majority.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::Uri;
use axum::response::Response;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use warren_amqp::{FieldTable, ShortStr};
use warren_broker::catalog::arguments::from_wire;
use warren_broker::monitoring::events::{Event, MAX_WATCHERS, Watcher};
use warren_definitions::arguments::to_json;

use crate::error::{ApiError, ApiResult};
use crate::request::Query;
use crate::state::Api;

/// The time without events after which an empty line keeps the connection open.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

pub(super) async fn stream(api: Api, uri: Uri) -> ApiResult {
    let seconds = Query::parse(uri.query()).number("duration");
    let seconds = seconds.map_err(|()| ApiError::bad_request("`duration` must be a number"))?;
    let end = seconds.and_then(|seconds| Instant::now().checked_add(Duration::from_secs(seconds)));
    let busy = || ApiError::unavailable(format!("the node already streams its events to {MAX_WATCHERS} commands"));
    let watcher = api.cluster.events().watch().ok_or_else(busy)?;
    let (lines, body) = mpsc::channel(16);
    tokio::spawn(warren_tasks::inherited(async move {
        tokio::select! {
            () = forward(watcher, &lines, end) => {}
            () = lines.closed() => {}
        }
    }));
    Ok(Response::new(Body::from_stream(ReceiverStream::new(body).map(Ok::<_, Infallible>))))
}

async fn forward(mut watcher: Watcher, lines: &mpsc::Sender<String>, end: Option<Instant>) {
    while end.is_none_or(|end| Instant::now() < end) {
        let pause = Instant::now() + KEEP_ALIVE;
        let line = match timeout_at(end.map_or(pause, |end| end.min(pause)), watcher.next()).await {
            Ok(Ok(event)) => format!("{}\n", object(&event)),
            Ok(Err(lost)) => format!("{}\n", json!({"lost": lost})),
            Err(_) => "\n".to_owned(),
        };
        if lines.send(line).await.is_err() {
            return;
        }
    }
}

fn object(event: &Event) -> Value {
    let fields = event.fields.iter().map(|(name, value)| (ShortStr::from_static(name), value.clone()));
    let mut object = to_json(&from_wire(&fields.collect::<FieldTable>()));
    object["event"] = event.key.into();
    object
}
