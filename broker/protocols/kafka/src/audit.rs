//! The audit log's entries for requests that delete or reconfigure topics, groups and quotas.

use std::fmt::Display;

use tracing::info;
use warren_broker::monitoring::events::Event;
use warren_fields::Value;
use warren_kafka::ErrorCode;

use crate::session::Session;

/// One request can name any number of missing or forbidden resources, so only this many of them are logged.
const MAX_UNSUCCESSFUL: usize = 20;

/// The entries of one request.
pub(crate) struct Audit<'a> {
    session: &'a Session,
    api: &'static str,
    unsuccessful: usize,
}

impl<'a> Audit<'a> {
    pub(crate) const fn new(session: &'a Session, api: &'static str) -> Self {
        Self { session, api, unsuccessful: 0 }
    }

    /// Records the outcome for one topic, partition, group or quota.
    pub(crate) fn record(&mut self, resource: impl Display, code: ErrorCode) {
        let (outcome, key) = match code {
            ErrorCode::NONE => ("done", "audit.done"),
            ErrorCode::REQUEST_TIMED_OUT | ErrorCode::COORDINATOR_NOT_AVAILABLE => ("failed", "audit.failed"),
            _ => ("refused", "audit.refused"),
        };
        self.unsuccessful += usize::from(code != ErrorCode::NONE);
        if code != ErrorCode::NONE && self.unsuccessful > MAX_UNSUCCESSFUL {
            return;
        }
        let Session { access, info, .. } = self.session;
        let api = self.api;
        let status = code.0;
        let user = access.user.as_str();
        let vhost = access.vhost.as_str();
        let resource = format!("{resource:.600}");
        let client = info.addresses.map(|(peer, _)| peer.ip().to_canonical().to_string()).unwrap_or_default();
        info!(target: "audit", user, client = %client, vhost, outcome, status, "Kafka {api} {resource:?}");
        self.session.broker().events().emit(|| {
            let fields = [
                ("method", Value::text(api)),
                ("vhost", Value::text(vhost)),
                ("name", Value::text(resource)),
                ("status", Value::I64(status.into())),
                ("peer_host", Value::text(client)),
            ];
            Event::new(key, fields).by(user)
        });
    }
}
