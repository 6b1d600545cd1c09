//! The JSON types of standby sites.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use warren_config::Secret;

/// A site's role in a pair of an active site and a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// The site serves clients.
    #[default]
    Active,
    /// The site has frozen its queues, so that its standby can take over.
    SteppedDown,
    /// The site replicates the active site.
    Standby,
}

/// How one site reaches the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteAccess {
    /// The HTTP addresses of its nodes, which are tried in turn.
    pub nodes: Vec<String>,
    /// An administrator there.
    pub username: String,
    /// That user's password.
    pub password: Secret,
    /// A file on every node with the authorities of both sites' certificates; `None` means the system's.
    #[serde(default)]
    pub authorities: Option<PathBuf>,
}

/// The request to become a standby site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follow {
    /// The active site.
    #[serde(flatten)]
    pub access: SiteAccess,
    /// Whether queues that are here may be deleted, with their messages.
    #[serde(default)]
    pub discard: bool,
    /// Whether each site keeps its own policies.
    #[serde(default)]
    pub own_policies: bool,
}

/// A cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteName {
    /// Its name.
    pub name: String,
    /// Its number, which no other cluster has.
    pub number: u64,
}

/// How far a standby site was behind when it last compared its queues with those of the active one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyLag {
    /// Messages that wait there and are not here. A forced takeover lacks them.
    pub messages: u64,
    /// Messages that are settled there and still here. After a forced takeover they come again.
    pub acknowledgements: u64,
    /// Queues that are in neither number, since they could not be compared.
    pub unknown: u64,
    /// How long ago that was, in milliseconds.
    pub age: u64,
}

/// A site's part in a pair of an active site and a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyView {
    /// This site.
    pub site: SiteName,
    /// The version of its catalog.
    pub version: u32,
    /// Its role.
    pub role: Role,
    /// How many takeovers it knows of. Of two active sites, the one with fewer gives way.
    pub epoch: u64,
    /// The site that it follows, or has taken over from.
    pub other: Option<SiteName>,
    /// Whether it has taken over without waiting for that site.
    pub forced: bool,
    /// Of a standby: how far it is behind.
    pub lag: Option<StandbyLag>,
    /// Its current problems.
    pub problems: Vec<String>,
}
