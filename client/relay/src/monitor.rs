//! Serves the last report as a health check and as metrics, so that no request waits for the database.

use axum::http::{StatusCode, header};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use warren_client::Stats;
use warren_client::outbox::{Health, Status};

/// The state of the relay.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// Why messages are not being sent.
    pub(crate) problem: Option<String>,
    /// `None` if the table cannot be read.
    pub(crate) health: Option<Health>,
    pub(crate) stats: Stats,
}

impl Report {
    pub(crate) fn failure(problem: impl Into<String>) -> Self {
        Self { problem: Some(problem.into()), ..Self::default() }
    }

    fn check(&self) -> (StatusCode, Json<Value>) {
        let mut body = json!({ "healthy": self.problem.is_none(), "problem": self.problem });
        if let Some(health) = &self.health {
            for status in Status::ALL {
                body[status.name()] = count(health, status).into();
            }
            body["counts-capped"] = health.is_capped.into();
            body["oldest-age"] = health.oldest_age.as_secs().into();
            body["blocked-groups"] = health.blocked_groups.into();
            body["relaying"] = health.is_relay.into();
        }
        (if self.problem.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, Json(body))
    }

    /// Prometheus's text format.
    fn metrics(&self, outbox: &str) -> String {
        let outbox = outbox.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let mut text = String::new();
        let mut add = |name: &str, help: &str, samples: &[(String, f64)]| {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            text += &format!("# HELP warren_outbox_{name} {help}\n# TYPE warren_outbox_{name} {kind}\n");
            for (labels, value) in samples {
                text += &format!("warren_outbox_{name}{{outbox=\"{outbox}\"{labels}}} {value}\n");
            }
        };
        let one = |value: f64| [(String::new(), value)];
        add("healthy", "Whether the health check passes.", &one(self.problem.is_none().into()));
        add("confirmed_total", "Messages that the broker has confirmed.", &one(self.stats.confirmed as f64));
        if let Some(health) = &self.health {
            let of = |status: Status| (format!(",status=\"{}\"", status.name()), count(health, status) as f64);
            add("messages", "Unsent messages. Counting stops at 10,000.", &Status::ALL.map(of));
            add("oldest_age_seconds", "The age of the oldest unsent message.", &one(health.oldest_age.as_secs_f64()));
            add("blocked_groups", "Groups that wait behind a failed message.", &one(health.blocked_groups as f64));
            add("relaying", "Whether this process is the one that sends.", &one(health.is_relay.into()));
        }
        text
    }
}

fn count(health: &Health, status: Status) -> i64 {
    health.counts.get(&status).copied().unwrap_or_default()
}

/// Serves requests until the process exits.
pub(crate) async fn serve(
    listener: TcpListener,
    outbox: String,
    reports: watch::Receiver<Report>,
) -> std::io::Result<()> {
    let checked = reports.clone();
    let format = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    let routes = Router::new()
        .route("/health", get(async move || checked.borrow().check()))
        .route("/metrics", get(async move || (format, reports.borrow().metrics(&outbox))));
    axum::serve(listener, routes).await
}
