//! Maps the keys that shape the responses of the management API and of the metrics listeners.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use super::translation::{Entry, Translation};
use crate::validate::{PATH_PREFIX, is_header_value, is_metrics_path, is_path_prefix};
use crate::{HttpConfig, Period};

/// Keys, and the response headers that they set.
const HEADERS: [(&str, &str); 8] = [
    ("management.csp.policy", "content-security-policy"),
    ("management.content_security_policy", "content-security-policy"),
    ("management.hsts.policy", "strict-transport-security"),
    ("management.strict_transport_security", "strict-transport-security"),
    ("management.headers.content_type_options", "x-content-type-options"),
    ("management.headers.frame_options", "x-frame-options"),
    ("management.headers.referrer_policy", "referrer-policy"),
    ("management.headers.xss_protection", "x-xss-protection"),
];

/// Invalid values do not prevent the start: the default paths, headers and session timeout are safe.
pub(super) fn translate(t: &mut Translation<'_>) {
    t.tolerate(map_keys);
}

fn map_keys(t: &mut Translation<'_>) {
    t.map("management.path_prefix", "http.path-prefix", |t, entry| {
        t.expect(entry, Some(path(entry)).filter(|path| is_path_prefix(path)), PATH_PREFIX)
    });
    t.map("prometheus.path", "http.metrics-path", |t, entry| {
        let path = Some(path(entry)).filter(|path| !path.is_empty()).unwrap_or_else(|| "/".to_owned());
        t.expect(entry, is_metrics_path(&path).then_some(path), "a path such as /metrics")
    });
    for (key, header) in HEADERS {
        t.map(key, &format!("http.headers.{header}"), |t, entry| {
            let line = entry.value.replace(['\t', '\r', '\n'], " ");
            t.expect(entry, is_header_value(&line).then_some(line), "a header in printable ASCII")
        });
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
        t.map(&format!("{prefix}max_age"), "http.cors-max-age", |t, entry| {
            t.number::<u32>(entry).map(|seconds| Period::secs(seconds.into()))
        });
    }
    t.map("management.login_session_timeout", "http.session-timeout", |t, entry| {
        let minutes = t.expect(entry, entry.value.parse::<NonZeroU32>().ok(), "a number of minutes, 1 or more")?;
        let timeout = Period::secs(u64::from(minutes.get()) * 60);
        if timeout > HttpConfig::MAX_SESSION_TIMEOUT {
            t.warn(entry, "sessions of the management page end after 12 hours at the latest");
        }
        Some(timeout.min(HttpConfig::MAX_SESSION_TIMEOUT))
    });
    for (prefix, option) in [("node_tags", "node.tags"), ("cluster_tags", "cluster.tags")] {
        if let Some(entry) = t.take(prefix) {
            t.choice(&entry, &[("none", ()), ("", ())]);
        }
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

/// The value without quotes, with one leading slash and no trailing one; empty for the root.
fn path(entry: &Entry) -> String {
    entry
        .value
        .trim_matches(['"', '\''])
        .split('/')
        .filter(|segment| !segment.is_empty())
        .flat_map(|segment| ["/", segment])
        .collect()
}
