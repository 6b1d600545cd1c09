//! The audit log: who changed or tried to change what over HTTP, from where, and with which outcome.
//! All commands and the management page use the HTTP API.
//!
//! Each request is reported as a line of the log module `audit`, as an event on `amq.rabbitmq.event`,
//! and, if it succeeded, on the timeline. Bodies and query parameters are left out because they may
//! contain passwords.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use tracing::info;
use warren_amqp::Value;
use warren_broker::monitoring::events::Event;

use crate::error::ApiError;
use crate::handlers::archive;
use crate::listener::Caller;
use crate::peers::FromPeer;
use crate::state::Api;

/// Routes that use `POST` but change nothing, and publishing, which is an application's traffic.
const EXEMPT: [&str; 8] = [
    archive::CONTENTS,
    archive::MESSAGES,
    warren_standby::paths::CHANGES,
    warren_standby::paths::DEFINITIONS,
    "/api/exchanges/{vhost}/{name}/publish",
    "/api/policies/diff",
    "/api/policies/{vhost}/{name}/diff",
    "/api/operator-policies/{vhost}/{name}/diff",
];

/// Routes that change nothing, but show the contents of messages.
const READS: [&str; 2] = [archive::PLAN, "/api/queues/{vhost}/{name}/messages"];

/// The audit entry of a request in progress. It is also an extension of that request.
#[derive(Clone, Debug)]
pub(crate) struct Entry(Arc<Fields>);

#[derive(Debug)]
struct Fields {
    client: IpAddr,
    method: Method,
    /// Still percent-encoded, so that names cannot break a line of the log.
    path: String,
    /// Unset until the request is authenticated. Failed logins are logged elsewhere.
    user: OnceLock<String>,
    /// The objects that the body names, without characters that could break a line of the log.
    detail: OnceLock<String>,
    is_read_only: AtomicBool,
}

/// Begins the entry of a request; `None` if it is not audited.
pub(crate) fn begin(route: &str, parts: &mut Parts) -> Option<Entry> {
    // A forwarded request is audited by the node that received it from the user.
    let is_exempt = if parts.method.is_safe() { !READS.contains(&route) } else { EXEMPT.contains(&route) };
    if is_exempt || parts.extensions.get::<FromPeer>().is_some() {
        return None;
    }
    let ConnectInfo(caller) = parts.extensions.get::<ConnectInfo<Caller>>()?;
    let entry = Entry(Arc::new(Fields {
        client: caller.address.ip().to_canonical(),
        method: parts.method.clone(),
        path: parts.uri.path().to_owned(),
        user: OnceLock::new(),
        detail: OnceLock::new(),
        is_read_only: AtomicBool::new(false),
    }));
    parts.extensions.insert(entry.clone());
    Some(entry)
}

impl Entry {
    pub(crate) fn set_user(&self, user: &str) {
        // A request has one user.
        let _ = self.0.user.set(user.to_owned());
    }

    /// Names the objects that the request has changed, where its path does not.
    pub(crate) fn set_detail(&self, detail: String) {
        // A request has one result.
        let _ = self.0.detail.set(detail);
    }

    /// Notes that the request has changed nothing, so that it is not logged.
    pub(crate) fn set_read_only(&self) {
        self.0.is_read_only.store(true, Relaxed);
    }

    /// Runs the request to its end and logs it. That happens in a task of its own: a client that
    /// disconnects must not cancel the entry of a change that is already under way.
    pub(crate) async fn complete(self, api: Api, respond: impl Future<Output = Response> + Send + 'static) -> Response {
        let permit = Arc::clone(&api.audited).acquire_owned().await;
        let task = tokio::spawn(warren_tasks::inherited(async move {
            let response = respond.await;
            self.write(&api, response.status());
            drop(permit);
            response
        }));
        task.await.unwrap_or_else(|_| ApiError::unavailable("the request was interrupted").into_response())
    }

    fn write(&self, api: &Api, status: StatusCode) {
        let Fields { client, method, path, user, detail, is_read_only } = &*self.0;
        let Some(user) = user.get().filter(|_| !is_read_only.load(Relaxed)) else { return };
        let status = status.as_u16();
        let (outcome, key) = match status {
            ..400 => ("done", "audit.done"),
            400..500 => ("refused", "audit.refused"),
            _ => ("failed", "audit.failed"),
        };
        let detail = detail.get().map(String::as_str);
        info!(target: "audit", user = user.as_str(), client = %client, outcome, status, detail, "{method} {path}");
        api.cluster.events().emit(|| {
            let fields = [
                ("method", Value::text(method.as_str())),
                ("path", Value::text(path.as_str())),
                ("status", Value::I64(status.into())),
                ("peer_host", Value::text(client.to_string())),
            ];
            let detail = detail.map(|detail| ("detail", Value::text(detail)));
            Event::new(key, fields.into_iter().chain(detail).collect::<Vec<_>>()).by(user)
        });
        let verb = match *method {
            Method::DELETE => "deleted",
            Method::PUT => "set",
            _ => "requested",
        };
        if outcome == "done" && !method.is_safe() && !path.starts_with("/api/login") {
            api.metrics.timeline.changed(user, verb, path.trim_start_matches("/api/"));
        }
    }
}
