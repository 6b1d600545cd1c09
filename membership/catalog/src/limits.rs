//! The limits of vhosts and users. The catalog stores them all, but enforces only those of
//! queues, exchanges and bindings. The nodes count connections and channels, and enforce quotas.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::command::{Bind, Command, DeclareExchange};
use super::outcome::{Change, Outcome};
use super::refusal::{Refusal, Resource};
use super::standby::is_passive;
use super::topology::is_reserved;
use super::{Capability, State};

/// The owner of a quota.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Tenant {
    /// The vhost with this name.
    Vhost(String),
    /// The user with this name, in all vhosts together.
    User(String),
}

impl Tenant {
    /// The name of the vhost or the user.
    #[must_use]
    pub fn name(&self) -> &str {
        let (Self::Vhost(name) | Self::User(name)) = self;
        name
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vhost(name) => write!(f, "vhost '{name}'"),
            Self::User(name) => write!(f, "user '{name}'"),
        }
    }
}

/// A tenant's share of the cluster, on all nodes together; `None` = unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// Messages per second.
    pub max_publish_rate: Option<u64>,
    /// Bytes per second.
    pub max_publish_byte_rate: Option<u64>,
    /// The bytes in one replica of each queue. Only vhosts have this limit.
    pub max_stored_bytes: Option<u64>,
    /// Exchanges, not counting the predeclared ones. Only vhosts have this limit.
    pub max_exchanges: Option<u64>,
    /// Bindings. Only vhosts have this limit.
    pub max_bindings: Option<u64>,
}

impl Quota {
    /// The name of [`Self::max_publish_rate`] in the API.
    pub const PUBLISH_RATE: &str = "max-publish-rate";
    /// The name of [`Self::max_publish_byte_rate`] in the API.
    pub const PUBLISH_BYTE_RATE: &str = "max-publish-byte-rate";
    /// The name of [`Self::max_stored_bytes`] in the API.
    pub const STORED_BYTES: &str = "max-stored-bytes";
    /// The name of [`Self::max_exchanges`] in the API.
    pub const EXCHANGES: &str = "max-exchanges";
    /// The name of [`Self::max_bindings`] in the API.
    pub const BINDINGS: &str = "max-bindings";

    /// Whether it limits nothing.
    #[must_use]
    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }

    /// Whether it can hold back a publish.
    #[must_use]
    pub fn limits_publishers(&self) -> bool {
        self.for_publishers().iter().any(|(_, limit)| limit.is_some())
    }

    /// The limits that hold back publishes, with their names.
    #[must_use]
    pub const fn for_publishers(&self) -> [(&'static str, Option<u64>); 3] {
        [
            (Self::PUBLISH_RATE, self.max_publish_rate),
            (Self::PUBLISH_BYTE_RATE, self.max_publish_byte_rate),
            (Self::STORED_BYTES, self.max_stored_bytes),
        ]
    }
}

/// A vhost's limits; `None` = unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct VhostLimits {
    /// Client connections on all nodes together.
    pub max_connections: Option<u64>,
    /// Queues.
    pub max_queues: Option<u64>,
    /// Released formats have no room for it, so commands and snapshots carry it separately.
    #[serde(skip)]
    pub quota: Quota,
}

impl VhostLimits {
    /// The limits that are set, by their names in the API.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        with_quota([("max-connections", self.max_connections), ("max-queues", self.max_queues)], self.quota)
    }

    /// The command that gives these limits to a vhost. See [`State::check_quota`].
    #[must_use]
    pub fn command(self, name: String) -> Command {
        match self.quota.is_unlimited() {
            true => Command::LimitVhost { name, limits: self },
            false => Command::LimitVhostWithQuota { name, limits: self.with(Quota::default()), quota: self.quota },
        }
    }

    /// The same limits with another quota.
    #[must_use]
    pub const fn with(self, quota: Quota) -> Self {
        Self { quota, ..self }
    }
}

/// A user's limits; `None` = unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct UserLimits {
    /// Client connections on all nodes together.
    pub max_connections: Option<u64>,
    /// Channels on all nodes together.
    pub max_channels: Option<u64>,
    /// Released formats have no room for it, so commands and snapshots carry it separately.
    #[serde(skip)]
    pub quota: Quota,
}

impl UserLimits {
    /// The limits that are set, by their names in the API.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        with_quota([("max-connections", self.max_connections), ("max-channels", self.max_channels)], self.quota)
    }

    /// The command that gives these limits to a user. See [`State::check_quota`].
    #[must_use]
    pub fn command(self, name: String) -> Command {
        match self.quota.is_unlimited() {
            true => Command::LimitUser { name, limits: self },
            false => Command::LimitUserWithQuota { name, limits: self.with(Quota::default()), quota: self.quota },
        }
    }

    /// The same limits with another quota.
    #[must_use]
    pub const fn with(self, quota: Quota) -> Self {
        Self { quota, ..self }
    }
}

fn with_quota(counts: [(&'static str, Option<u64>); 2], quota: Quota) -> impl Iterator<Item = (&'static str, u64)> {
    let topology = [(Quota::EXCHANGES, quota.max_exchanges), (Quota::BINDINGS, quota.max_bindings)];
    counts.into_iter().chain(topology).chain(quota.for_publishers()).filter_map(|(name, limit)| Some((name, limit?)))
}

impl State {
    /// The quotas that limit anything.
    #[must_use]
    pub fn quotas(&self) -> BTreeMap<Tenant, Quota> {
        let vhosts = self.vhosts.iter().filter(|(_, vhost)| !vhost.limits.quota.is_unlimited());
        let users = self.users.iter().filter(|(_, user)| !user.limits.quota.is_unlimited());
        let vhosts = vhosts.map(|(name, vhost)| (Tenant::Vhost(name.clone()), vhost.limits.quota));
        vhosts.chain(users.map(|(name, user)| (Tenant::User(name.clone()), user.limits.quota))).collect()
    }

    /// Adds the quotas that were stored after the rest of the state.
    #[must_use]
    pub(crate) fn with_quotas(mut self, quotas: BTreeMap<Tenant, Quota>) -> Self {
        for (tenant, quota) in quotas {
            let slot = match tenant {
                Tenant::Vhost(name) => self.vhosts.get_mut(&name).map(|vhost| &mut vhost.limits.quota),
                Tenant::User(name) => self.users.get_mut(&name).map(|user| &mut user.limits.quota),
            };
            if let Some(slot) = slot {
                *slot = quota;
            }
        }
        self
    }

    /// Checks that a command with this quota may be proposed.
    ///
    /// # Errors
    /// It limits something, and a node runs a release that cannot decode the command.
    pub fn check_quota(&self, quota: Quota) -> Result<(), Refusal> {
        if quota.is_unlimited() || self.supports(Capability::Quotas) {
            return Ok(());
        }
        Err(Refusal::Argument("quotas can be set once all nodes are upgraded".to_owned()))
    }

    pub(super) fn limit_vhost(
        &mut self,
        name: &str,
        limits: VhostLimits,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let vhost = self.vhosts.get_mut(name).ok_or_else(|| Refusal::UnknownVhost(name.to_owned()))?;
        vhost.limits = limits;
        changes.push(Change::Users);
        Ok(Outcome::Done)
    }

    pub(super) fn limit_user(
        &mut self,
        name: &str,
        limits: UserLimits,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let user = self.users.get_mut(name).ok_or_else(|| Refusal::UnknownUser(name.to_owned()))?;
        user.limits = limits;
        changes.push(Change::Users);
        Ok(Outcome::Done)
    }

    /// Checks that the vhost has room for an exchange, unless the exchange exists. A standby site copies whatever the
    /// active site has, even above a limit that was lowered later.
    ///
    /// # Errors
    /// The vhost does not exist, or has reached the limit.
    pub fn check_room_for_exchange(
        &self,
        DeclareExchange { vhost, name, .. }: &DeclareExchange,
    ) -> Result<(), Refusal> {
        let known = self.vhost(vhost)?;
        if !known.exchanges.contains_key(name) {
            self.admit_exchange(name)?;
        }
        let Some(limit) = known.limits.quota.max_exchanges else { return Ok(()) };
        let declared = || known.exchanges.keys().filter(|name| !name.is_empty() && !is_reserved(name)).count() as u64;
        if known.exchanges.contains_key(name) || is_passive(self) || declared() < limit {
            return Ok(());
        }
        let text = format!("cannot declare exchange '{name}': exchange limit in vhost '{vhost}' ({limit}) is reached");
        Err(Refusal::Limit(text))
    }

    /// Checks that the vhost has room for `count` more bindings from an exchange. A standby site is exempt, as above.
    ///
    /// # Errors
    /// The vhost does not exist, or has reached the limit.
    pub fn check_room_for_bindings(&self, vhost: &str, exchange: &str, count: u64) -> Result<(), Refusal> {
        let known = self.vhost(vhost)?;
        let Some(limit) = known.limits.quota.max_bindings else { return Ok(()) };
        if is_passive(self) || known.exchanges.values().map(|it| it.bindings.len() as u64).sum::<u64>() + count <= limit
        {
            return Ok(());
        }
        let source = Resource::exchange(vhost, exchange);
        Err(Refusal::Limit(format!("cannot bind to {source}: the vhost's binding limit ({limit}) is reached")))
    }

    /// Applies a client's binding. The bindings of a super stream's partitions are not refused, because `max-queues`
    /// bounds them and a super stream is created whole.
    pub(super) fn bind_within_limit(&mut self, bind: &Bind, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        let (_, binding) = self.check_bind(bind)?;
        if !self.exchange(&bind.vhost, &bind.exchange)?.bindings.contains(&binding) {
            self.check_room_for_bindings(&bind.vhost, &bind.exchange, 1)?;
        }
        self.bind(bind, changes)
    }

    /// Checks that the vhost has room for the hidden queue of a new exchange. Hidden queues have an allowance of their own,
    /// which is as large as `max-queues`.
    ///
    /// # Errors
    /// The vhost does not exist, or has reached the limit.
    pub fn check_room_for_hidden(&self, vhost: &str, exchange: &str) -> Result<(), Refusal> {
        let known = self.vhost(vhost)?;
        let hidden =
            || known.exchanges.values().filter(|it| it.delay_queue().or(it.history()).is_some()).count() as u64;
        match known.limits.max_queues.filter(|limit| hidden() >= *limit) {
            Some(limit) => Err(Refusal::QueueLimit { vhost: vhost.to_owned(), queue: exchange.to_owned(), limit }),
            None => Ok(()),
        }
    }

    /// Checks that the vhost has room for a new queue. As in RabbitMQ, the limit does not apply to
    /// declaring an existing queue again.
    pub fn check_room(&self, vhost: &str, queue: &str) -> Result<(), Refusal> {
        let known = self.vhost(vhost)?;
        match known.limits.max_queues {
            Some(limit) if self.queue_count(vhost) >= limit => {
                Err(Refusal::QueueLimit { vhost: vhost.to_owned(), queue: queue.to_owned(), limit })
            }
            _ => self.admit_queue(queue),
        }
    }
}
