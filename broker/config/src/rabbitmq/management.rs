//! Maps the keys that shape the responses of the management API and of the metrics listeners.

use std::collections::BTreeMap;

use super::translation::{Entry, Translation};
use crate::{HttpConfig, Period};

/// Keys, and the response headers that they set.
const HEADERS: [(&str, &str); 7] = [
    ("management.csp.policy", "content-security-policy"),
    ("management.content_security_policy", "content-security-policy"),
    ("management.hsts.policy", "strict-transport-security"),
    ("management.strict_transport_security", "strict-transport-security"),
    ("management.headers.content_type_options", "x-content-type-options"),
    ("management.headers.frame_options", "x-frame-options"),
    ("management.headers.xss_protection", "x-xss-protection"),
];

pub(super) fn translate(t: &mut Translation<'_>) {
    t.map("management.path_prefix", "http.path-prefix", |_, entry| Some(path(entry)));
    t.map("prometheus.path", "http.metrics-path", |_, entry| Some(path(entry)));
    for (key, header) in HEADERS {
        t.map_text(key, &format!("http.headers.{header}"));
    }
    // The names with an underscore are those of the Erlang terms.
    for prefix in ["management.cors.", "management.cors_"] {
        let key = format!("{prefix}allow_origins");
        let listed = t.take_all(&key);
        if let Some(entry) = t.take(&key) {
            t.choice(&entry, &[("none", ()), ("", ())]);
        } else if let Some((_, first)) = listed.first() {
            t.set("http.cors-origins", listed.iter().map(|(_, entry)| &entry.value).collect::<Vec<_>>(), first);
        }
        t.map(&format!("{prefix}max_age"), "http.cors-max-age", Translation::seconds);
    }
    t.map("management.login_session_timeout", "http.session-timeout", |t, entry| {
        let timeout = Period::secs(u64::from(t.number::<u32>(entry)?) * 60);
        if timeout > HttpConfig::MAX_SESSION_TIMEOUT {
            t.warn(entry, "sessions of the management page end after 12 hours at the latest");
        }
        Some(timeout.min(HttpConfig::MAX_SESSION_TIMEOUT))
    });
    for (prefix, option) in [("node_tags", "node.tags"), ("cluster_tags", "cluster.tags")] {
        let listed = t.take_all(prefix);
        if let Some((_, first)) = listed.first() {
            t.set(option, listed.iter().map(|(name, entry)| (name, &entry.value)).collect::<BTreeMap<_, _>>(), first);
        }
    }
    // The cluster's mapper takes this key, and reports an invalid value.
    if let Some(entry) = t.entries.get("cluster_formation.target_cluster_size_hint").cloned()
        && let Ok(size) = entry.value.parse::<usize>()
    {
        t.set("cluster.target-size", size, &entry);
    }
}

/// The value with one leading slash and no trailing one; empty for the root.
fn path(entry: &Entry) -> String {
    entry.value.split('/').filter(|segment| !segment.is_empty()).flat_map(|segment| ["/", segment]).collect()
}
