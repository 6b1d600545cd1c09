//! The policy under test: the name that its queue needs, and the path of the messages in its mode.

use serde::Deserialize;
use serde_json::{Map, Value};
use warren_catalog::Pattern;
use warren_http_client::encode;
use warren_load::Topology;

use super::site::Site;
use crate::policy::{Mode, Policy};
use crate::{Api, FaultError};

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

/// The kinds of objects that a drill declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Exchange,
    ClassicQueue,
    QuorumQueue,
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
    fn matches(&self, kind: Kind, name: &str) -> bool {
        let applies = match self.apply_to.as_str() {
            "all" => true,
            "queues" => kind != Kind::Exchange,
            "exchanges" => kind == Kind::Exchange,
            "classic_queues" => kind == Kind::ClassicQueue,
            "quorum_queues" => kind == Kind::QuorumQueue,
            _ => false,
        };
        applies && Pattern::new(self.pattern.clone()).is_match(name)
    }
}

/// The policy under test.
#[derive(Debug)]
pub(super) struct Scope {
    pub(super) policy: Option<String>,
    pub(super) mode: Mode,
    pub(super) path: Path,
    pub(super) prefix: String,
    /// The kind of the drill's queues. It is never [`Kind::Exchange`].
    queue_kind: Kind,
    /// Whether a shovel creates its queue wherever its URI leads.
    pub(super) link_declares_destination: bool,
    has_limits: bool,
}

fn refuse<T>(reason: String) -> Result<T, FaultError> {
    Err(FaultError::Refused(reason))
}

/// The policies of a virtual host, in the order of their precedence.
fn policies(site: &Site, vhost: &str) -> Result<Vec<Listed>, FaultError> {
    let mut all: Vec<Listed> = site.get(&format!("/api/policies/{}", encode(vhost)))?;
    all.sort_by(|a, b| b.priority.cmp(&a.priority).then_with(|| a.name.cmp(&b.name)));
    Ok(all)
}

/// A start that names may have to match a pattern: its leading literal, with the first of any alternatives.
fn literal(pattern: &str) -> String {
    let mut literal = String::new();
    let mut rest = pattern.trim_start_matches('^').chars();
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
        let all = policies(site, site.vhost())?;
        let named = wanted.and_then(|name| all.iter().find(|policy| policy.name == name));
        if let Some(name) = wanted
            && named.is_none()
        {
            return refuse(format!("there is no policy '{name}' in vhost '{}'", site.vhost()));
        }
        let kind = match named.map(|policy| policy.apply_to.as_str()) {
            Some("streams") => {
                return refuse("a drill uses a queue, but the policy applies to streams only".to_owned());
            }
            Some("exchanges") => Kind::Exchange,
            Some("quorum_queues") => Kind::QuorumQueue,
            _ => Kind::ClassicQueue,
        };
        let winner = |prefix: &str| all.iter().find(|policy| policy.matches(kind, &format!("{prefix}-00000000-0")));
        let derived = named.map(|policy| format!("{}{prefix}", literal(&policy.pattern)));
        let is_won = |prefix: &String| named.is_none_or(|named| winner(prefix).is_some_and(|it| it.name == named.name));
        let Some(prefix) = std::iter::once(prefix.to_owned()).chain(derived).find(is_won) else {
            let name = wanted.unwrap_or_default();
            return refuse(format!(
                "policy '{name}' would not apply to the drill's queue: choose its name with --queue-prefix"
            ));
        };
        let policy = winner(&prefix);
        let read = policy.map(|policy| path_of(site, &policy.name, kind == Kind::Exchange)).transpose()?;
        let path = read.as_ref().map_or(Path::Local, |(_, path)| *path);
        let settings = read.map(|(settings, _)| settings);
        let shovel = settings.as_ref().and_then(Policy::shovel);
        let is_limit = |key: &String| key.starts_with("max-length") || key == "message-ttl";
        Ok(Self {
            policy: policy.map(|policy| policy.name.clone()),
            queue_kind: if kind == Kind::QuorumQueue { Kind::QuorumQueue } else { Kind::ClassicQueue },
            has_limits: policy.is_some_and(|policy| policy.definition.keys().any(is_limit)),
            mode: settings.as_ref().map_or(Mode::Mirror, Policy::mode),
            link_declares_destination: shovel.is_some_and(|keys| keys.get("dest-predeclared") != Some(&true.into())),
            path,
            prefix,
        })
    }

    /// The value of `x-queue-type`.
    pub(super) fn queue_type(&self) -> &'static str {
        if self.queue_kind == Kind::QuorumQueue { "quorum" } else { "classic" }
    }

    /// Checks the real names before anything is declared. A link of another policy might take the messages elsewhere.
    pub(super) fn check_name(&self, site: &Site, topology: &Topology) -> Result<(), FaultError> {
        let all = policies(site, site.vhost())?;
        let winner = |kind: Kind, name: &str| all.iter().find(|policy| policy.matches(kind, name));
        for name in (0..topology.queues).map(|nth| topology.queue_of(nth).to_string()) {
            let is_right = match self.path {
                Path::InboundExchange => {
                    let of_queue =
                        winner(self.queue_kind, &name).map(|policy| path_of(site, &policy.name, false)).transpose()?;
                    winner(Kind::Exchange, &name).map(|it| &it.name) == self.policy.as_ref()
                        && of_queue.is_none_or(|(_, path)| path == Path::Local)
                }
                _ => winner(self.queue_kind, &name).map(|it| &it.name) == self.policy.as_ref(),
            };
            if !is_right {
                return refuse(format!("another policy applies to '{name}': choose the name with --queue-prefix"));
            }
        }
        Ok(())
    }

    pub(super) fn describe(&self, vhost: &str) -> Vec<String> {
        let policy = self.policy.as_ref().map_or_else(|| "no policy".to_owned(), |name| format!("policy '{name}'"));
        let prefix = &self.prefix;
        let mode = &self.mode;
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

/// Reads a policy, and finds the path of its messages. Refuses links that would touch the queues of applications.
fn path_of(site: &Site, name: &str, is_exchange: bool) -> Result<(Policy, Path), FaultError> {
    let policy = Policy::read(site, site.vhost(), name)?;
    policy.check_separation(site, site.vhost(), if is_exchange { "exchange" } else { "queue" })?;
    let path = match policy.mode() {
        Mode::Remote | Mode::MultiActive if is_exchange => Path::InboundExchange,
        _ if is_exchange => return refuse(format!("policy '{name}' applies to exchanges only, and links none")),
        Mode::Remote if policy.is_federated() => Path::Inbound,
        Mode::Remote | Mode::MultiActive => Path::Outbound,
        _ => Path::Local,
    };
    Ok((policy, path))
}

/// Refuses a policy that would dead-letter from the buffer at `upstream` through which `cluster` fetches an exchange's
/// messages. The link declares that queue, so the drill cannot give it arguments.
pub(super) fn check_buffer(upstream: &Site, vhost: &str, exchange: &str, cluster: &str) -> Result<(), FaultError> {
    let buffer = format!("federation: {exchange} -> {cluster}");
    let all = policies(upstream, vhost)?;
    // A buffer ignores the dead-letter keys of a policy that also matches its exchange's name.
    let dead_letters = |policy: &&Listed| {
        policy.definition.contains_key("dead-letter-exchange") && !Pattern::new(&policy.pattern).is_match(exchange)
    };
    let applies =
        |policy: &&Listed| policy.matches(Kind::ClassicQueue, &buffer) || policy.matches(Kind::QuorumQueue, &buffer);
    match all.iter().filter(applies).find(dead_letters) {
        Some(Listed { name, .. }) => refuse(format!(
            "policy '{name}' at the other end would dead-letter the drill's messages from the link's buffer"
        )),
        None => Ok(()),
    }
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
