//! The permissions of links. A link that a user defines may do only what that user may do, at each end
//! that is this cluster.
//!
//! The rule is enforced twice. The link's connections carry the owner's rights, so the broker checks
//! each operation. And [`Reviewer`] follows the catalog, because a consumer that has started
//! is not checked again.

use std::sync::Arc;

use warren_amqp::uri::Uri;
use warren_broker::auth::Backends;
use warren_broker::authorization::{Principal, Tag};
use warren_broker::operations::{Access, OperationError};
use warren_catalog::{State, Verb};
use warren_convert::view::notify;

use super::plan::{Federated, From, LinkPlan, QueuePlan, To};

/// Compares the plans with their owners' permissions.
pub(super) struct Reviewer {
    backends: Option<Arc<Backends>>,
    /// The owners that an LDAP or HTTP backend authorizes, with the answers that are known from earlier passes.
    external: Vec<Principal>,
}

impl Reviewer {
    pub(super) const fn new(backends: Option<Arc<Backends>>) -> Self {
        Self { backends, external: Vec::new() }
    }

    /// Updates the authority of each plan. A changed plan restarts its link. A link is refused until the backend of its
    /// owner has answered, which a later pass notices.
    pub(super) fn review(&mut self, plans: &mut [LinkPlan], catalog: &State) {
        let previous = std::mem::take(&mut self.external);
        for plan in plans {
            let refusal = plan.authority.owners.iter().find_map(|owner| {
                if !matches!(owner, Principal::User(user) if user.backends().1.is_remote()) {
                    return check(plan, catalog, owner).err();
                }
                if !self.external.contains(owner) {
                    let known = previous.iter().find(|known| *known == owner).cloned();
                    self.external.push(known.unwrap_or_else(|| owner.for_link(catalog, self.backends.as_ref())));
                }
                check(plan, catalog, self.external.iter().find(|known| *known == owner).unwrap_or(owner)).err()
            });
            update(plan, catalog, refusal);
        }
        self.external.iter().filter_map(Principal::decisions).for_each(|decisions| decisions.poll());
    }
}

fn update(plan: &mut LinkPlan, catalog: &State, refusal: Option<OperationError>) {
    let owners = &plan.authority.owners;
    let brings_in = !plan.source.uris.iter().all(Uri::is_local) && plan.target.uris.iter().any(Uri::is_local);
    plan.authority.drops_user_id = brings_in && !owners.iter().all(|owner| may_set_user_id(catalog, owner));
    plan.authority.refusal = refusal.map(|refusal| refusal.to_string());
}

/// Whether a link of this owner may publish with the `user-id` of others. An administrator could give
/// itself the tag `impersonator`.
pub(super) fn may_set_user_id(catalog: &State, owner: &Principal) -> bool {
    owner.has(catalog, Tag::Impersonator) || owner.has(catalog, Tag::Administrator)
}

/// The owner's access to each of these URIs that means this cluster.
pub(super) fn local_ends(uris: &[Uri], catalog: &State, owner: &Principal) -> Result<Vec<Access>, OperationError> {
    let local = uris.iter().filter(|uri| uri.is_local()).map(|uri| Access::link(owner.clone(), &uri.vhost));
    local.map(|access| access.check_vhost(catalog).map(|()| access)).collect()
}

/// Checks the permissions that the plan itself names. Those that depend on a message, such as its
/// routing key, are checked when it is published.
pub(super) fn check(plan: &LinkPlan, catalog: &State, owner: &Principal) -> Result<(), OperationError> {
    for access in local_ends(&plan.source.uris, catalog, owner)? {
        match &plan.source.from {
            From::Queue(queue) => {
                access.check(catalog, Verb::Read, &access.queue(&queue.name))?;
                check_declare(catalog, &access, queue)?;
            }
            From::Exchange { name, key } => {
                access.check(catalog, Verb::Read, &access.exchange(name))?;
                if access.limits_topics(catalog, name) && is_topic(catalog, &access, name) {
                    access.check_topic(catalog, Verb::Read, name, key)?;
                }
            }
            From::Federated(Federated { exchange, queue, .. }) => {
                access.check(catalog, Verb::Read, &access.exchange(exchange))?;
                access.check(catalog, Verb::Read, &access.queue(&queue.name))?;
                check_declare(catalog, &access, queue)?;
            }
        }
    }
    let overrides = &plan.marks.properties.0;
    let additions = &plan.marks.additions;
    for access in local_ends(&plan.target.uris, catalog, owner)? {
        match &plan.target.to {
            To::Queue(queue) => {
                access.check_any_queue(catalog)?;
                check_declare(catalog, &access, queue)?;
            }
            To::Exchange { name: Some(name), .. } => access.check(catalog, Verb::Write, &access.exchange(name))?,
            To::Exchange { name: None, .. } => {}
        }
        if overrides.headers.as_ref().is_some_and(|headers| headers.get(notify::HEADER).is_some())
            || additions.has(notify::HEADER)
        {
            access.check_any_queue(catalog)?;
        }
        let user = owner.user().unwrap_or_default();
        let named = overrides.user_id.as_deref().or(additions.user_id());
        if named.is_some_and(|named| named != user.as_bytes()) && !may_set_user_id(catalog, owner) {
            let text = format!("user '{user}' needs the tag impersonator to publish with another user_id");
            return Err(OperationError::AccessRefused(text));
        }
    }
    Ok(())
}

fn is_topic(catalog: &State, access: &Access, exchange: &str) -> bool {
    let topic = warren_catalog::ExchangeKind::Topic;
    catalog.exchange(&access.vhost, exchange).is_ok_and(|exchange| exchange.kind == topic)
}

/// Checks the permission to declare a queue, if the link would have to.
fn check_declare(catalog: &State, access: &Access, queue: &QueuePlan) -> Result<(), OperationError> {
    if queue.arguments.is_none() || catalog.queue_named(&access.vhost, &queue.name).is_ok() {
        return Ok(());
    }
    access.check(catalog, Verb::Configure, &access.queue(&queue.name))
}
