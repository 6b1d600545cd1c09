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
        let status = if self.problem.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        (status, Json(body))
    }

    /// Prometheus's text format.
    fn metrics(&self, outbox: &str) -> String {
        let outbox = outbox.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let mut metrics = Metrics { outbox, text: String::new() };
        metrics.add(Kind::Gauge, "healthy", "Whether the health check passes.", self.problem.is_none().into());
        metrics.add(
            Kind::Counter,
            "confirmed_total",
            "Messages that the broker has confirmed.",
            self.stats.confirmed as f64,
        );
        if let Some(health) = &self.health {
            metrics.describe(Kind::Gauge, "messages", "Unsent messages. Counting stops at 10,000.");
            for status in Status::ALL {
                metrics.sample("messages", Some(status), count(health, status) as f64);
            }
            let oldest_age = health.oldest_age.as_secs_f64();
            metrics.add(Kind::Gauge, "oldest_age_seconds", "The age of the oldest unsent message.", oldest_age);
            let blocked_groups = health.blocked_groups as f64;
            metrics.add(Kind::Gauge, "blocked_groups", "Groups that wait behind a failed message.", blocked_groups);
            metrics.add(Kind::Gauge, "relaying", "Whether this process is the one that sends.", health.is_relay.into());
        }
        metrics.text
    }
}

/// The type of a metric.
#[derive(Clone, Copy)]
enum Kind {
    Counter,
    Gauge,
}

/// Writes the metrics of one outbox.
struct Metrics {
    /// The escaped value of the label `outbox`.
    outbox: String,
    text: String,
}

impl Metrics {
    /// Writes a metric that has one sample.
    fn add(&mut self, kind: Kind, name: &str, help: &str, value: f64) {
        self.describe(kind, name, help);
        self.sample(name, None, value);
    }

    fn describe(&mut self, kind: Kind, name: &str, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
        };
        self.text += &format!("# HELP warren_outbox_{name} {help}\n# TYPE warren_outbox_{name} {kind}\n");
    }

    fn sample(&mut self, name: &str, status: Option<Status>, value: f64) {
        let mut labels = format!("outbox=\"{}\"", self.outbox);
        if let Some(status) = status {
            labels += &format!(",status=\"{}\"", status.name());
        }
        self.text += &format!("warren_outbox_{name}{{{labels}}} {value}\n");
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
