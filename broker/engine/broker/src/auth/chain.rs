//! Logins through the backends of `auth.backends`. As in RabbitMQ, the first step whose backends accept the user
//! decides, and a backend that fails is treated like one that refuses.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use warren_auth::{Account, AuthStep, Backend, Backends, Password, Profile};
use warren_oauth::is_token;

use crate::auth::passwords::{Admitted, Attempt, PasswordError};
use crate::auth::scram::ClientKey;
use crate::auth::{Credentials, Identity, LoginError, Proof, fold, renew};
use crate::ports::Broker;

const WRONG: LoginError = LoginError::Password(PasswordError::Wrong);

/// One login attempt.
struct Login<'a> {
    broker: &'a dyn Broker,
    backends: &'a Arc<Backends>,
    user: &'a str,
    /// `None` for a login by certificate or SCRAM.
    password: Option<&'a Bytes>,
    scram: Option<&'a ClientKey>,
    from: IpAddr,
    /// Set once login throttling has charged the password. It is charged once, however many backends check it.
    admitted: Option<Admitted>,
}

/// Tries each step in turn.
pub(crate) async fn identify(
    broker: &dyn Broker,
    backends: &Arc<Backends>,
    Credentials { user, proof }: &Credentials,
    from: IpAddr,
) -> Result<Identity, LoginError> {
    let (password, scram) = match proof {
        Proof::Password(password) => (Some(password), None),
        Proof::Certificate => (None, None),
        Proof::Scram(key) => (None, Some(key)),
    };
    let mut login = Login { broker, backends, user, password, scram, from, admitted: None };
    let mut refusal = WRONG;
    for step in backends.chain() {
        match login.attempt(*step).await {
            Ok(identity) => return Ok(identity),
            // Any other reason explains more than a wrong password.
            Err(error) if refusal == WRONG => refusal = error,
            Err(_) => {}
        }
    }
    Err(refusal)
}

impl Login<'_> {
    async fn attempt(&mut self, step: AuthStep) -> Result<Identity, LoginError> {
        let mut identity = Identity::internal(self.user);
        let mut profile = Profile::default();
        match (step.authn, self.password) {
            (Backend::Oauth, Some(token)) if is_token(token) => {
                let grants = renew(self.broker, token).await?;
                identity = Identity { name: grants.user.clone(), grants: Some(Arc::new(grants)), account: None };
            }
            (Backend::Oauth, _) => return Err(WRONG),
            (Backend::Internal, _) => self.check_internal().await?,
            // Without a password, the backend would only check that the user exists.
            _ if self.scram.is_some() => return Err(WRONG),
            (remote, _) => {
                self.admit()?;
                profile = self.log_in(remote, self.user, self.password).await?;
            }
        }
        // A token is not a password of the user in the authorizing backend.
        let password = self.password.filter(|_| step.authn != Backend::Oauth);
        let catalog_tags = self.broker.catalog().user(&identity.name).map(|user| user.tags.clone());
        match step.authz {
            Backend::Internal if catalog_tags.is_none() && step.authn != Backend::Internal => {
                return Err(LoginError::NotInCatalog(step.authn));
            }
            Backend::Ldap if step.authn != Backend::Ldap => {
                let Profile { tags, dn } = self.log_in(step.authz, &identity.name, password).await?;
                profile.tags.extend(tags);
                profile.dn = dn;
            }
            // As in RabbitMQ, the service must allow the login, and its tags are not used.
            Backend::Http if step.authn != Backend::Http => {
                self.log_in(step.authz, &identity.name, self.password).await?;
            }
            _ => {}
        }
        if let Some(admitted) = self.admitted.take() {
            self.broker.passwords().accept(admitted);
        }
        if step.authn != step.authz || step.authn.is_remote() {
            let own_tags = match &identity.grants {
                Some(grants) => Some(grants.tags.iter().cloned().collect()),
                None => catalog_tags.filter(|_| step.authn == Backend::Internal),
            };
            let tags = own_tags.into_iter().flatten().collect();
            let password = password.map(|bytes| bytes[..].into());
            let account =
                Account::new(step, profile).attach(self.backends, &identity.name, tags, Some(self.from), password);
            identity.account = Some(Arc::new(account));
        }
        Ok(identity)
    }

    /// Applies login throttling to the password, at most once per login.
    fn admit(&mut self) -> Result<(), PasswordError> {
        if let (Some(password), None) = (self.password, &self.admitted) {
            let hash = self.broker.catalog().user(self.user).map(|user| user.password_hash.clone());
            let attempt = Attempt { user: &fold(self.user), hash: hash.as_deref(), password, from: self.from };
            self.admitted = Some(self.broker.passwords().admit(attempt)?);
        }
        Ok(())
    }

    async fn check_internal(&mut self) -> Result<(), LoginError> {
        if let Some(key) = self.scram {
            let hash = self.broker.catalog().user(self.user).map(|user| user.password_hash.clone());
            return Ok(self.broker.passwords().verify_scram(self.user, hash.as_deref(), key, self.from)?);
        }
        self.admit()?;
        let is_accepted = match &self.admitted {
            Some(admitted) => self.broker.passwords().matches(admitted).await,
            None => self.broker.catalog().user(self.user).is_some(),
        };
        if is_accepted { Ok(()) } else { Err(WRONG) }
    }

    async fn log_in(&self, backend: Backend, name: &str, password: Option<&Bytes>) -> Result<Profile, LoginError> {
        let password = password.map(|bytes| Password::from(&bytes[..]));
        self.backends.log_in(backend, name, password.as_ref()).await?.ok_or(WRONG)
    }
}
