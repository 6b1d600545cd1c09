//! `mode = "multi-active"`: several clusters accept publishes at the same time, and forward the messages to each other.

use serde::{Deserialize, Serialize};

use super::PolicyError;

/// The settings with which the policy's exchanges or queues are shared with other sites.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sites {
    /// The kind of shared resource.
    pub scope: Scope,
    /// All other sites.
    pub sites: Vec<Site>,
    /// The maximum number of messages in flight from each site.
    pub prefetch: u16,
    /// The delay before a link reconnects, in seconds. It grows with each failure.
    pub reconnect_delay: u32,
}

/// The kind of resource that sites share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// Messages published to an exchange at any site reach its queues at every site.
    Exchange,
    /// A message is in the queue at one site only, and moves to where consumers wait.
    Queue,
}

/// Another site.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Site {
    /// Its cluster's name.
    pub name: String,
    /// The URIs of its nodes, tried in turn.
    pub uris: Vec<String>,
    /// The source of the user name and password, if the URIs do not contain them.
    pub credentials: Option<Credentials>,
}

/// Where the node that runs a link finds `user:password`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Credentials {
    /// In this file.
    File(String),
    /// In this environment variable.
    Env(String),
}

/// `multi-active = { … }`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct MultiActiveSource {
    /// `exchange` or `queue`.
    pub scope: String,
    /// The other sites.
    pub sites: Vec<SiteSource>,
    /// The maximum number of messages in flight from each site; default 1000.
    #[serde(default)]
    pub prefetch: Option<u16>,
    /// The delay before a link reconnects, in seconds; default 1.
    #[serde(default)]
    pub reconnect_delay: Option<u32>,
}

/// One of `sites`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct SiteSource {
    /// Its cluster's name.
    pub name: String,
    /// One URI, or a list.
    pub uri: UrisSource,
    /// A file that contains `user:password`.
    #[serde(default)]
    pub credentials_file: Option<String>,
    /// An environment variable that contains `user:password`.
    #[serde(default)]
    pub credentials_env: Option<String>,
}

/// One URI, or a list of them.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub enum UrisSource {
    /// One.
    One(String),
    /// A list.
    Many(Vec<String>),
}

/// The default of `prefetch`.
const PREFETCH: u16 = 1000;
/// The default of `reconnect-delay`, in seconds.
const RECONNECT: u32 = 1;

impl TryFrom<MultiActiveSource> for Sites {
    type Error = PolicyError;

    fn try_from(source: MultiActiveSource) -> Result<Self, PolicyError> {
        let invalid = |key, problem: String| Err(PolicyError::Invalid { key, problem });
        let scope = match source.scope.as_str() {
            "exchange" => Scope::Exchange,
            "queue" => Scope::Queue,
            other => {
                return invalid("multi-active.scope", format!("is {other:?}, expected \"exchange\" or \"queue\""));
            }
        };
        if source.sites.is_empty() {
            return invalid("multi-active.sites", "must list at least one other site".to_owned());
        }
        if source.prefetch == Some(0) {
            return invalid("multi-active.prefetch", "must be at least 1".to_owned());
        }
        let mut sites: Vec<Site> = Vec::with_capacity(source.sites.len());
        for site in source.sites {
            let name = site.name;
            if name.is_empty() || name.len() > 64 {
                return invalid("multi-active.sites", format!("{name:?} is not a valid site name"));
            }
            if sites.iter().any(|other| other.name == name) {
                return invalid("multi-active.sites", format!("lists '{name}' twice"));
            }
            let uris = match site.uri {
                UrisSource::One(uri) => vec![uri],
                UrisSource::Many(uris) => uris,
            };
            if uris.is_empty() {
                return invalid("multi-active.sites", format!("site '{name}' has no `uri`"));
            }
            let credentials = match (site.credentials_file, site.credentials_env) {
                (Some(_), Some(_)) => {
                    let problem = "has both `credentials-file` and `credentials-env`";
                    return invalid("multi-active.sites", format!("site '{name}' {problem}"));
                }
                (Some(file), None) => Some(Credentials::File(file)),
                (None, env) => env.map(Credentials::Env),
            };
            sites.push(Site { name, uris, credentials });
        }
        Ok(Self {
            scope,
            sites,
            prefetch: source.prefetch.unwrap_or(PREFETCH),
            reconnect_delay: source.reconnect_delay.unwrap_or(RECONNECT),
        })
    }
}

impl Sites {
    /// Explains this to an operator.
    #[must_use]
    pub fn explain(&self) -> String {
        let names: Vec<String> = self.sites.iter().map(|site| format!("'{}'", site.name)).collect();
        match self.scope {
            Scope::Exchange => format!(
                "multi-active with {}: a message published at any site is delivered once at every site; a \
                 confirm means: stored at the receiving site, and forwarded asynchronously",
                names.join(", ")
            ),
            Scope::Queue => format!(
                "multi-active with {}: every site accepts publishes; a message stays at the site where it \
                 was published until a consumer at any site needs it, and is delivered at one site only",
                names.join(", ")
            ),
        }
    }
}
