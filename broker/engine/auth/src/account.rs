//! A user who has logged in through an external backend, or through a pair of backends.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::request::{Password, Profile, Subject};
use crate::{AuthStep, Backend, Backends, Decisions};

/// The result of a login. Links store the account of their owner, so the serialized form is stable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Account {
    /// The backend that has checked the credentials.
    pub authn: Backend,
    /// The backend that decides the permissions.
    pub authz: Backend,
    /// The tags at the time of the login, except those from the catalog.
    pub tags: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dn: Option<String>,
    #[serde(skip)]
    decisions: Option<Arc<Decisions>>,
}

impl PartialEq for Account {
    fn eq(&self, other: &Self) -> bool {
        (self.authn, self.authz, &self.tags, &self.dn) == (other.authn, other.authz, &other.tags, &other.dn)
    }
}

impl Account {
    /// An account whose permissions cannot be checked before [`Account::attach`].
    #[must_use]
    pub fn new(step: AuthStep, Profile { tags, dn }: Profile) -> Self {
        Self { authn: step.authn, authz: step.authz, tags, dn, decisions: None }
    }

    /// Returns the account with empty [`Decisions`], if an LDAP or HTTP backend authorizes it. `catalog_tags` are passed
    /// to the backend together with the account's own. Links have neither an address nor a password.
    #[must_use]
    pub fn attach(
        &self,
        backends: &Arc<Backends>,
        name: &str,
        catalog_tags: Vec<String>,
        address: Option<IpAddr>,
        password: Option<Password>,
    ) -> Self {
        let decisions = self.authz.is_remote().then(|| {
            let needs_password = backends.remote(self.authz).is_ok_and(|remote| remote.needs_password());
            let subject = Subject {
                name: name.to_owned(),
                profile: Profile { tags: [catalog_tags, self.tags.clone()].concat(), dn: self.dn.clone() },
                address: address.map(|address| address.to_canonical()),
                password: password.filter(|_| needs_password),
            };
            Arc::new(Decisions::new(Arc::clone(backends), self.authz, subject))
        });
        Self { decisions, ..self.clone() }
    }

    /// The backend's known decisions; `None` if the catalog authorizes the account, or it is not attached.
    #[must_use]
    pub const fn decisions(&self) -> Option<&Arc<Decisions>> {
        self.decisions.as_ref()
    }
}
