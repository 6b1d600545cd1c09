//! Names a link's buffer, and finds it at the upstream.
//!
//! A buffer has the name that RabbitMQ's link would give it, so that each broker can take over from the other. Releases up
//! to 0.4.0 chose other names where a virtual host is not `/`. A link keeps such a buffer until it is removed: a move to
//! another queue would repeat and reorder messages.
//!
//! The former name of one link can be RabbitMQ's name of another. The buffer's [inlets](super::inlet) show which link it
//! belongs to, because only those of a formerly named buffer lack the flag `auto-delete`.

use std::borrow::Cow;

use tracing::warn;
use warren_amqp::{FieldTable, Method, ShortStr, queue};
use warren_amqp_client::{Client, ClientError, Uri};
use warren_broker::sites::supports_links;
use warren_catalog::{Capability, State};

use super::connector::Connector;
use super::endpoints::{INEQUIVALENT, NOT_FOUND, has_exchange, try_call};
use super::error::{LinkError, PlanError};
use super::federation::LocalSite;
use super::inlet::Inlet;
use super::plan::{Federated, From, LinkPlan, Naming, QueuePlan};

/// The exchanges and the lock beside a buffer have the same name with a suffix.
const MAX_NAME: usize = ShortStr::MAX - " lock".len();

/// The buffer of a link from the exchange `theirs`, at these URIs, to `ours`. A name that is too long is an error: cut
/// off, it could equal that of another link.
pub(super) fn plan(
    catalog: &State,
    (uris, theirs): (&[Uri], &str),
    (here, ours): (LocalSite<'_>, &str),
    arguments: FieldTable,
) -> Result<(QueuePlan, Naming), PlanError> {
    let name = |parts: &[&str]| format!("federation: {theirs} -> {}", [&[here.cluster][..], parts].concat().join(":"));
    let renamed = (theirs != ours).then_some(ours);
    let renamed = renamed.as_slice();
    let former = if here.vhost == "/" { name(renamed) } else { name(&[&[here.vhost][..], renamed].concat()) };
    let is_same_vhost = uris.first().is_none_or(|uri| uri.vhost == here.vhost);
    let current = if is_same_vhost { name(renamed) } else { name(&[here.vhost, ours]) };
    let (name, naming) = if current == former || former.len() > MAX_NAME && catalog.supports(Capability::ResumedLinks) {
        (current, Naming::Current)
    } else if current.len() > MAX_NAME || !catalog.supports(Capability::ResumedLinks) {
        (former, Naming::Former)
    } else {
        (current, Naming::Undecided(former))
    };
    if name.len() > MAX_NAME {
        return Err(PlanError::QueueNameTooLong(name, MAX_NAME));
    }
    Ok((QueuePlan::durable(&name, arguments), naming))
}

/// The plan with the name that its buffer has at this upstream.
pub(super) async fn locate<'a>(
    plan: &'a LinkPlan,
    connector: &Connector,
    uri: &Uri,
) -> Result<Cow<'a, LinkPlan>, LinkError> {
    let From::Federated(from @ Federated { naming: Naming::Undecided(former), .. }) = &plan.source.from else {
        return Ok(Cow::Borrowed(plan));
    };
    let current = Federated { naming: Naming::Current, ..from.clone() };
    let queue = QueuePlan { name: former.clone(), ..from.queue.clone() };
    let former = Federated { naming: Naming::Former, queue, ..from.clone() };
    let found = async {
        let mut client = connector.connect(uri, &plan.key.to_string()).await?;
        let found = (inspect(&mut client, &former).await?, inspect(&mut client, &current).await?);
        client.close().await.map(|()| found)
    };
    let from = match found.await.map_err(LinkError::source)? {
        (Found::Former, Found::Current) => {
            let queue = &current.queue.name;
            warn!(link = %plan.key, queue, "RabbitMQ has left a second buffer at the upstream, which the link does not read");
            former
        }
        // In the second case, RabbitMQ's name is taken by another link.
        (Found::Former, _) | (_, Found::Former) => former,
        // The link was removed, and had not fetched all messages.
        (Found::Unbound { is_empty: false }, Found::Nothing) => former,
        _ => current,
    };
    let mut plan = plan.clone();
    plan.source.from = From::Federated(from);
    Ok(Cow::Owned(plan))
}

/// The queue that an upstream has under a buffer's name.
#[derive(Clone, Copy, Debug)]
enum Found {
    Nothing,
    /// A queue without inlets.
    Unbound {
        is_empty: bool,
    },
    /// The buffer of the link that has this name by the former scheme.
    Former,
    /// The buffer of the link that has this name by RabbitMQ's scheme.
    Current,
}

async fn inspect(client: &mut Client, from: &Federated) -> Result<Found, ClientError> {
    let passive = queue::Declare { queue: ShortStr::truncated(&from.queue.name), passive: true, ..Default::default() };
    let Some(Method::QueueDeclareOk(queue)) = try_call(client, &passive, NOT_FOUND).await? else {
        return Ok(Found::Nothing);
    };
    let has_taps = supports_links(client.server_properties());
    let as_former = Federated { naming: Naming::Former, ..from.clone() };
    for inlet in Inlet::all().into_iter().filter(|inlet| has_taps || inlet.tap.is_none()) {
        if has_exchange(client, inlet.name(from)).await? {
            let is_former = try_call(client, &inlet.declaration(&as_former), INEQUIVALENT).await?.is_some();
            return Ok(if is_former { Found::Former } else { Found::Current });
        }
    }
    Ok(Found::Unbound { is_empty: queue.message_count == 0 })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_catalog::{Command, VERSION};

    use super::*;

    fn named(version: u32, (there, theirs): (&str, &str), (vhost, ours): (&str, &str)) -> Option<(String, Naming)> {
        let mut catalog = State::default();
        catalog.apply(&Command::RaiseVersion { to: version }).0.unwrap();
        let here = LocalSite { cluster: "c", vhost };
        let planned = plan(&catalog, (&[Uri::local(there)], theirs), (here, ours), FieldTable::default());
        planned.ok().map(|(queue, naming)| (queue.name, naming))
    }

    #[test]
    fn a_buffer_has_rabbitmqs_name_once_all_nodes_know_it() {
        for (there, here, current, former) in [
            ("/", ("/", "x"), "", ""),
            ("/", ("/", "y"), ":y", ":y"),
            ("v", ("v", "x"), "", ":v"),
            ("v", ("v", "y"), ":y", ":v:y"),
            ("v", ("/", "x"), ":/:x", ""),
            ("w", ("v", "x"), ":v:x", ":v"),
            ("w", ("v", "y"), ":v:y", ":v:y"),
        ] {
            let [current, former] = [current, former].map(|end| format!("federation: x -> c{end}"));
            let naming = if current == former { Naming::Current } else { Naming::Undecided(former.clone()) };
            assert_eq!(named(VERSION, (there, "x"), here), Some((current, naming)));
            assert_eq!(named(9, (there, "x"), here).unwrap().0, former);
        }
    }

    #[test]
    fn a_name_is_never_truncated() {
        let long = "x".repeat(240);
        assert_eq!(named(VERSION, ("/", &long), ("/", &long)), None);
    }
}
