//! The policy under test: the name that its queue needs, and the path of the messages in its mode.

use serde::Deserialize;
use serde_json::{Map, Value};
use warren_catalog::Pattern;
use warren_http_client::encode;
use warren_load::Topology;

use super::site::Site;
use crate::FaultError;

/// The ends of the messages' path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    /// They stay in the cluster.
    Local,
    /// They are published here, and consumed at the other end: a shovel, or a queue that sites share.
    Outbound,
    /// They are published at the other end, and consumed here: a federated queue.
    Inbound,
    /// The same through an exchange that is federated, or that sites share.
    InboundExchange,
}

/// A policy, in RabbitMQ's form.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Listed {
    name: String,
    pattern: String,
    apply_to: String,
    priority: i64,
    definition: Map<String, Value>,
}

impl Listed {
    /// `kind` is a value of `apply-to` that names one kind of object.
    fn matches(&self, kind: &str, name: &str) -> bool {
        let applies =
            [kind, "all"].contains(&self.apply_to.as_str()) || self.apply_to == "queues" && kind != "exchanges";
        applies && Pattern::new(self.pattern.clone()).is_match(name)
    }
}

/// The policy under test.
#[derive(Debug)]
pub(super) struct Scope {
    pub(super) policy: Option<String>,
    /// `mirror`, `primary-backup`, `remote` or `multi-active`.
    pub(super) mode: String,
    pub(super) path: Path,
    pub(super) prefix: String,
    /// The value of `x-queue-type`.
    pub(super) queue_type: &'static str,
    has_limits: bool,
}

fn refuse<T>(reason: String) -> Result<T, FaultError> {
    Err(FaultError::Refused(reason))
}

/// The policies of the drill's virtual host, in the order of their precedence.
fn policies(site: &Site) -> Result<Vec<Listed>, FaultError> {
    let mut all: Vec<Listed> =
        site.ask(|client| client.get(&format!("/api/policies/{}", encode(site.vhost())), &[]))?;
    all.sort_by(|a, b| b.priority.cmp(&a.priority).then_with(|| a.name.cmp(&b.name)));
    Ok(all)
}

/// A start that names may have to match a pattern: its leading literal, with the first of any alternatives.
fn literal(pattern: &str) -> String {
    let (mut literal, mut rest) = (String::new(), pattern.trim_start_matches('^').chars());
    while let Some(next) = rest.next() {
        match next {
            '\\' => match rest.next().filter(char::is_ascii_punctuation) {
                Some(escaped) => literal.push(escaped),
                None => break,
            },
            '(' if rest.as_str().starts_with("?:") => _ = rest.nth(1),
            '(' | ')' => {}
            '|' => _ = rest.find(|next| *next == ')'),
            '.' | '[' | '*' | '+' | '?' | '{' | '$' => break,
            plain => literal.push(plain),
        }
    }
    literal
}

impl Scope {
    pub(super) fn find(site: &Site, wanted: Option<&str>, prefix: &str) -> Result<Self, FaultError> {
        let all = policies(site)?;
        let named = match wanted.map(|name| (name, all.iter().find(|policy| policy.name == name))) {
            Some((name, None)) => return refuse(format!("there is no policy '{name}' in vhost '{}'", site.vhost())),
            named => named.and_then(|(_, policy)| policy),
        };
        let kind = match named.map(|policy| policy.apply_to.as_str()) {
            Some("streams") => {
                return refuse("a drill uses a queue, but the policy applies to streams only".to_owned());
            }
            Some(kind @ ("exchanges" | "quorum_queues")) => kind,
            _ => "classic_queues",
        };
        let winner = |prefix: &str| all.iter().find(|policy| policy.matches(kind, &format!("{prefix}-00000000-0")));
        let derived = named.map(|policy| format!("{}{prefix}", literal(&policy.pattern)));
        let is_won = |prefix: &String| named.is_none_or(|named| winner(prefix).is_some_and(|it| it.name == named.name));
        let Some(prefix) = derived.into_iter().chain([prefix.to_owned()]).rev().find(is_won) else {
            let name = wanted.unwrap_or_default();
            return refuse(format!(
                "policy '{name}' would not apply to the drill's queue: choose its name with --queue-prefix"
            ));
        };
        let policy = winner(&prefix);
        let (mode, path) = match policy {
            Some(policy) => path_of(site, policy, kind == "exchanges")?,
            None => ("mirror".to_owned(), Path::Local),
        };
        let is_limit = |key: &String| key.starts_with("max-length") || key == "message-ttl";
        Ok(Self {
            policy: policy.map(|policy| policy.name.clone()),
            queue_type: if kind == "quorum_queues" { "quorum" } else { "classic" },
            has_limits: policy.is_some_and(|policy| policy.definition.keys().any(is_limit)),
            mode,
            path,
            prefix,
        })
    }

    /// Checks the real names before anything is declared. A link of another policy might take the messages elsewhere.
    pub(super) fn check_name(&self, site: &Site, topology: &Topology) -> Result<(), FaultError> {
        let (all, kind) = (policies(site)?, format!("{}_queues", self.queue_type));
        let winner = |kind: &str, name: &str| all.iter().find(|policy| policy.matches(kind, name));
        for name in (0..topology.queues).map(|nth| topology.queue_of(nth).to_string()) {
            let is_right = match self.path {
                Path::InboundExchange => {
                    let of_queue = winner(&kind, &name).map(|policy| path_of(site, policy, false)).transpose()?;
                    winner("exchanges", &name).map(|it| &it.name) == self.policy.as_ref()
                        && of_queue.is_none_or(|(_, path)| path == Path::Local)
                }
                _ => winner(&kind, &name).map(|it| &it.name) == self.policy.as_ref(),
            };
            if !is_right {
                return refuse(format!("another policy applies to '{name}': choose the name with --queue-prefix"));
            }
        }
        Ok(())
    }

    pub(super) fn describe(&self, vhost: &str) -> Vec<String> {
        let policy = self.policy.as_ref().map_or_else(|| "no policy".to_owned(), |name| format!("policy '{name}'"));
        let (prefix, mode) = (&self.prefix, &self.mode);
        let path = match self.path {
            Path::Local => None,
            Path::Outbound => {
                Some("messages are published here, and consumed from a queue of that name at the other end")
            }
            Path::Inbound => Some("messages are published to a queue of that name at the other end, and consumed here"),
            Path::InboundExchange => {
                Some("messages are published to an exchange of that name at the other end, and consumed here")
            }
        };
        let limits = self.has_limits.then_some("warning: messages that the policy's limits drop count as lost");
        let queue = format!("queue {prefix}-… in vhost {vhost}, under {policy} ({mode}); it is deleted afterwards");
        std::iter::once(queue).chain(path.into_iter().chain(limits).map(str::to_owned)).collect()
    }
}

/// The mode of a policy, and the path of its messages. Refuses links that would touch the queues of applications.
fn path_of(site: &Site, policy: &Listed, is_exchange: bool) -> Result<(String, Path), FaultError> {
    let name = &policy.name;
    let route = format!("/api/policies/{}/{}/settings", encode(site.vhost()), encode(name));
    let whole: Value = match site.ask(|client| client.get(&route, &[])) {
        Err(FaultError::Request(error)) if error.status() == Some(404) => {
            return refuse(format!(
                "cannot read the mode of policy '{name}', which needs nodes of 0.5.0 or later: {error}"
            ));
        }
        whole => whole?,
    };
    let settings = &whole["settings"];
    let is_federated = policy.definition.keys().any(|key| key.starts_with("federation-upstream"));
    let mode = if is_federated { "remote" } else { settings["mode"].as_str().unwrap_or("mirror") };
    if settings.get("prepared").is_some() {
        return refuse(format!("policy '{name}' would publish the drill's messages as prepared messages"));
    }
    if let Some(key) =
        ["dest-queue", "dest-exchange", "dest-address"].iter().find(|key| !settings["remote"]["shovel"][key].is_null())
    {
        return refuse(format!("the shovel of policy '{name}' has a `{key}`, which would get the drill's messages"));
    }
    if is_federated {
        check_upstreams(site, policy, if is_exchange { "exchange" } else { "queue" })?;
    }
    let path = match mode {
        "remote" | "multi-active" if is_exchange => Path::InboundExchange,
        _ if is_exchange => return refuse(format!("policy '{name}' applies to exchanges only, and links none")),
        "remote" if is_federated => Path::Inbound,
        "remote" | "multi-active" => Path::Outbound,
        _ => Path::Local,
    };
    Ok((mode.to_owned(), path))
}

/// Refuses upstreams that name their own source: the drill would consume the messages of an application.
fn check_upstreams(site: &Site, policy: &Listed, key: &str) -> Result<(), FaultError> {
    let only = policy.definition.get("federation-upstream");
    for component in ["federation-upstream", "federation-upstream-set"] {
        let rows: Vec<Value> =
            site.ask(|it| it.get(&format!("/api/parameters/{component}/{}", encode(site.vhost())), &[]))?;
        let is_used = |row: &&Value| only.is_none_or(|only| component == "federation-upstream" && row["name"] == *only);
        let has_source = |row: &&Value| match &row["value"] {
            Value::Array(members) => members.iter().any(|member| member.get(key).is_some()),
            upstream => upstream.get(key).is_some(),
        };
        if let Some(row) = rows.iter().filter(is_used).find(has_source) {
            return refuse(format!(
                "{component} {} has the key `{key}`, so the drill would consume from that {key}",
                row["name"]
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_starts_as_its_pattern_does() {
        let starts = [r"^orders\.", ".*", r"^(eu|us)\.jobs", r"^(?:a|b)-\d+", "^x|^y", "^shop.*$"].map(literal);
        assert_eq!(starts, ["orders.", "", "eu.jobs", "a-", "x", "shop"]);
    }
}
