//! Authorizes and routes a published message of any format.

use std::sync::Arc;

use bytes::Bytes;
use tracing::debug;
use warren_catalog::{Capability, State};
use warren_convert::view::{delay, hidden, notify, origin, schedule};
use warren_convert::{Incoming, Metadata};
use warren_fields::table::MAX_DEPTH;
use warren_fields::wire::WireError;
use warren_types::QueueId;

use super::{Access, OperationError, RouteCache};
use crate::catalog::staging;
use crate::delivery::direct::{self, Address};
use crate::delivery::mqtt::Audience;
use crate::ports::{Addressed, CatalogAccess};
use crate::routing::copies;
use crate::sites;
use crate::transfer::first_death;

/// The channel that publishes a message.
#[derive(Clone, Copy, Debug)]
pub struct PublishSource<'a> {
    /// The channel's user and virtual host.
    pub access: &'a Access,
    /// The channel's address for direct replies, if it consumes them.
    pub reply_to: Option<Address>,
    /// Whether the channel belongs to a link that forwards the messages of another multi-active site.
    pub is_site_link: bool,
}

/// The destinations of a message.
#[derive(Debug)]
pub struct Destinations {
    /// The target queues.
    pub queues: Arc<[QueueId]>,
    /// The direct MQTT subscribers.
    pub audience: Audience,
    /// The requesters, if the message is a direct reply.
    pub replies: Vec<Address>,
}

/// The result of a publish. If it went to several queues, the worst outcome wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Published {
    /// All of the message's queues have confirmed it.
    Confirmed,
    /// The message is mandatory and reached no queue, or is a schedule command that matched no delayed message.
    Returned,
    /// A queue is full, was deleted, or did not confirm the message in time.
    Rejected,
}

/// Authorizes and routes the messages of one channel. It caches the last valid properties, because publishers tend to
/// repeat them.
#[derive(Debug, Default)]
pub struct PublishRouter {
    authorized: Vec<u8>,
    /// [`RouteCache::renewals`] when they were authorized.
    renewals: u64,
    directives: Directives,
}

/// The features that a message's metadata requests. Most messages request none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Directives {
    /// `reply-to` names the pseudo-queue [`direct::QUEUE`].
    direct_reply: bool,
    /// The headers `CC` or `BCC` add routing keys; see [`copies`].
    copies: bool,
    /// The publisher requests notifications; see [`notify`].
    notify: bool,
    /// The message may be a [`schedule`] command.
    schedule: bool,
    /// The message must be refused unless it is delayed; see [`delay::is_required`].
    requires_delay: bool,
    /// The headers claim that the message was dead-lettered, and the publisher is not trusted with that claim; see
    /// [`first_death`].
    untrusted_deaths: bool,
}

impl PublishRouter {
    /// Returns the destinations of a message, and rewrites its properties if they request it. An unroutable message has no
    /// destinations.
    ///
    /// # Errors
    /// The exchange does not exist, the user lacks a permission, or the properties are invalid.
    #[inline]
    pub fn route(
        &mut self,
        routes: &mut RouteCache,
        cluster: &dyn CatalogAccess,
        source: PublishSource<'_>,
        message: &mut impl Incoming,
    ) -> Result<Destinations, OperationError> {
        let access = source.access;
        let (exchange, routing_key) = message.address();
        let (queues, audience) = routes.find(cluster, access, message)?;
        let mut destinations = Destinations { queues, audience, replies: Vec::new() };
        if exchange.is_empty() {
            destinations.replies.extend(Address::parse(routing_key.as_bytes()));
        }
        if let Some(properties) = message.properties() {
            if *properties != self.authorized || routes.renewals() != self.renewals {
                self.directives = authorize(cluster, access, properties)?;
                self.renewals = routes.renewals();
                // Copied, because a slice would keep the whole read buffer alive. Encoded properties begin
                // with flags, so the first ones never equal the empty initial value and are always checked.
                properties[..].clone_into(&mut self.authorized);
            }
            if self.directives != Directives::default() {
                self.apply_directives(routes, cluster, source, message, &mut destinations)?;
            }
        }
        if source.is_site_link {
            destinations.queues = without_site_links(cluster, destinations.queues);
        }
        Ok(destinations)
    }

    /// Checks a schedule command or delay, rewrites the properties, and routes the message again if it has further routing keys.
    fn apply_directives(
        &self,
        routes: &RouteCache,
        cluster: &dyn CatalogAccess,
        PublishSource { access, reply_to, is_site_link }: PublishSource<'_>,
        message: &mut dyn Incoming,
        destinations: &mut Destinations,
    ) -> Result<(), OperationError> {
        let (Some(mut properties), directives) = (message.properties().cloned(), self.directives) else {
            return Ok(());
        };
        let (exchange, routing_key) = message.address();
        let mut metadata = parse(&properties)?;
        if directives.schedule {
            check_schedule_command(&cluster.catalog(), &access.vhost, exchange.as_str(), &metadata)?;
        }
        if directives.requires_delay && !access.is_link() {
            check_delay(&cluster.catalog(), &access.vhost, (exchange.as_str(), routing_key.as_str()), &metadata)?;
        }
        if (Directives { schedule: false, requires_delay: false, ..directives }) == Directives::default() {
            return Ok(());
        }
        if directives.direct_reply {
            let missing = || OperationError::PreconditionFailed("fast reply consumer does not exist".to_owned());
            metadata.reply_to = Some(reply_to.ok_or_else(missing)?.to_string().into());
        }
        if directives.untrusted_deaths {
            metadata.headers = metadata.headers.as_ref().map(first_death::distrust);
        }
        if directives.direct_reply || directives.untrusted_deaths {
            properties = metadata.clone().rewrite(&properties);
        }
        // A message from another site's queue was already routed by these keys there.
        let has_copies = directives.copies && !(is_site_link && exchange.is_empty());
        if let Some(headers) = metadata.headers.as_ref().filter(|_| has_copies) {
            let added = copies::keys(headers).map_err(|error| OperationError::PreconditionFailed(error.to_string()))?;
            if exchange.is_empty() {
                destinations.replies.extend(added.iter().filter_map(|key| Address::parse(key)));
                destinations.replies.sort_unstable();
                destinations.replies.dedup();
            }
            let added = added.iter().filter_map(|key| std::str::from_utf8(key).ok());
            let keys: Vec<&str> = std::iter::once(routing_key.as_str()).chain(added).collect();
            let addressed = Addressed { keys: &keys, topic: message.topic(), metadata: Some(&metadata) };
            (destinations.queues, destinations.audience) = routes.find_all(cluster, access, exchange, addressed)?;
        }
        message.set_properties(hidden::for_storage(properties));
        Ok(())
    }
}

/// Validates the properties that will be stored, and checks the permissions that their directives need.
fn authorize(cluster: &dyn CatalogAccess, access: &Access, properties: &Bytes) -> Result<Directives, OperationError> {
    let mut directives = validate(properties, access, || access.may_impersonate(&cluster.catalog()))?;
    // Both kinds of header name a queue. A link forwards the messages of other users, so its own permissions are
    // irrelevant; links remove `x-notify` where it must not apply.
    if directives.notify && !access.is_link() {
        access.check_any_queue(&cluster.catalog())?;
    }
    if directives.untrusted_deaths && !access.is_link() {
        match access.check_any_queue(&cluster.catalog()) {
            Err(error) if access.is_undecided() => return Err(error),
            checked => directives.untrusted_deaths = checked.is_err(),
        }
    }
    Ok(directives)
}

/// Rejects a schedule command for a delayed-message exchange if it is incomplete, or if a node does not support it yet.
/// Other exchanges treat it as an ordinary message.
fn check_schedule_command(
    catalog: &State,
    vhost: &str,
    exchange: &str,
    metadata: &Metadata,
) -> Result<(), OperationError> {
    let reason = match metadata.schedule_command() {
        _ if catalog.exchange(vhost, exchange).is_ok_and(|exchange| exchange.delay_queue().is_none()) => return Ok(()),
        Err(missing) => missing,
        Ok(Some(_)) if !catalog.supports(Capability::ScheduleCommands) => {
            "not all nodes of the cluster run a version that supports it"
        }
        Ok(_) => return Ok(()),
    };
    let text = format!("invalid {} for exchange '{exchange}' in vhost '{vhost}': {reason}", schedule::HEADER);
    Err(OperationError::PreconditionFailed(text))
}

/// Rejects a message whose delay would be ignored. For a prepared message, the exchange of its staging queue counts.
fn check_delay(
    catalog: &State,
    vhost: &str,
    (exchange, routing_key): (&str, &str),
    metadata: &Metadata,
) -> Result<(), OperationError> {
    let queue = exchange.is_empty().then(|| catalog.queue_named(vhost, routing_key).ok()).flatten();
    let exchange = queue.and_then(|(_, queue)| staging::settings(catalog, queue)).map_or(exchange, |it| &it.exchange);
    let reason = if !catalog.exchange(vhost, exchange).is_ok_and(|exchange| exchange.delay_queue().is_some()) {
        "it is not of the type x-delayed-message"
    } else if metadata.headers.as_ref().and_then(delay::read).is_none() {
        "x-delay exceeds 4294967295 ms"
    } else {
        return Ok(());
    };
    let text = format!("exchange '{exchange}' in vhost '{vhost}' cannot delay the message: {reason}");
    Err(OperationError::PreconditionFailed(text))
}

/// Removes link queues from the targets of a message that comes from another site. They would send
/// it to a third site or back to its origin, but each site fetches messages from every other one
/// itself.
fn without_site_links(cluster: &dyn CatalogAccess, queues: Arc<[QueueId]>) -> Arc<[QueueId]> {
    let catalog = cluster.catalog();
    let is_link = |id: &QueueId| catalog.queue(*id).is_some_and(|queue| sites::site_of(queue).is_some());
    if !queues.iter().any(is_link) {
        return queues;
    }
    queues.iter().filter(|id| !is_link(id)).copied().collect()
}

fn parse(properties: &Bytes) -> Result<Metadata, OperationError> {
    Metadata::parse(properties).map_err(|error| {
        debug!(%error, "cannot decode content properties");
        match error {
            WireError::TooDeep => OperationError::PreconditionFailed(format!(
                "invalid message: its headers are nested more than {MAX_DEPTH} deep"
            )),
            _ => OperationError::Unreadable,
        }
    })
}

/// Checks that the properties can be decoded, that the expiration, the sequence number and a request for notifications are
/// valid, and that the user ID names the user, unless the user may impersonate others.
fn validate(
    properties: &Bytes,
    access: &Access,
    may_impersonate: impl FnOnce() -> bool,
) -> Result<Directives, OperationError> {
    let Metadata { headers, expiration, reply_to, user_id, .. } = parse(properties)?;
    if let Some(expiration) = expiration {
        let text = String::from_utf8_lossy(&expiration);
        if let Some(reason) = expiration_error(&text) {
            return Err(OperationError::PreconditionFailed(format!("invalid expiration '{text}': {reason}")));
        }
    }
    if let Some(named) = user_id.filter(|named| named != access.user.as_bytes() && !may_impersonate()) {
        return Err(OperationError::PreconditionFailed(access.user_id_mismatch(&named)));
    }
    origin::check_sequence(properties).map_err(|error| OperationError::PreconditionFailed(error.to_string()))?;
    let headers = headers.unwrap_or_default();
    let request = notify::read(&headers).map_err(|text| OperationError::PreconditionFailed(text.to_owned()))?;
    Ok(Directives {
        direct_reply: reply_to.is_some_and(|queue| queue == direct::QUEUE),
        copies: copies::is_requested(properties, &headers),
        notify: request.is_some(),
        schedule: schedule::may_be_command(properties),
        requires_delay: delay::is_required(&headers),
        untrusted_deaths: headers.names().any(first_death::is_claimed_by),
    })
}

/// Ten years: the longest time to live, in milliseconds.
const MAX_EXPIRATION: u64 = 315_360_000_000;

/// RabbitMQ's error text for an invalid expiration.
fn expiration_error(text: &str) -> Option<String> {
    let negative = text.starts_with('-');
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let end = unsigned.find(|c: char| !c.is_ascii_digit()).unwrap_or(unsigned.len());
    match unsigned.split_at(end) {
        ("", _) => Some("no_integer".to_owned()),
        (_, rest) if !rest.is_empty() => Some(format!("{{leftover_string,\"{rest}\"}}")),
        (digits, _) if negative && digits.bytes().any(|digit| digit != b'0') => {
            Some(format!("{{value_negative,{text}}}"))
        }
        (digits, _) => {
            let fits = digits.parse::<u64>().is_ok_and(|number| number <= MAX_EXPIRATION);
            (!fits).then(|| format!("{{value_too_large,{digits}}}"))
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use parking_lot::{RwLock, RwLockReadGuard};
    use warren_amqp::{FieldTable, PropertiesBuilder, ShortStr, Value};
    use warren_catalog::{Command, Pattern, Permissions};
    use warren_convert::view::{Publish, mark};
    use warren_types::Process;

    use super::*;
    use crate::auth::Identity;
    use crate::monitoring::counters::ExchangeStats;
    use crate::ports::{Proposal, ProposalError};
    use crate::routing;

    fn user(name: &str) -> Access {
        Access::of(Identity::internal(name), "/")
    }

    #[test]
    fn invalid_properties_are_rejected_with_the_reason() {
        let good =
            PropertiesBuilder { user_id: Some("me".into()), expiration: Some("60000".into()), ..Default::default() };
        let check = |properties: &Bytes, name: &str| validate(properties, &user(name), || name == "impersonator");
        assert_eq!(check(&good.encode(), "me"), Ok(Directives::default()));
        assert_eq!(check(&good.encode(), "impersonator"), Ok(Directives::default()));
        let text = check(&good.encode(), "you").unwrap_err().to_string();
        assert_eq!(text, "user_id property set to 'me' but authenticated user was 'you'");
        for (bad, why) in [
            ("", "no_integer"),
            ("soon", "no_integer"),
            ("-1", "{value_negative,-1}"),
            ("1.5", "{leftover_string,\".5\"}"),
            ("315360000001", "{value_too_large,315360000001}"),
        ] {
            let properties = PropertiesBuilder { expiration: Some(bad.into()), ..Default::default() };
            let text = check(&properties.encode(), "me").unwrap_err().to_string();
            assert_eq!(text, format!("invalid expiration '{bad}': {why}"));
        }
        for good in ["0", "-0", "+5", "315360000000"] {
            assert_eq!(expiration_error(good), None);
        }
        let cut = PropertiesBuilder { app_id: Some("warren".into()), ..Default::default() }.encode();
        assert_eq!(check(&cut.slice(..cut.len() - 1), "me"), Err(OperationError::Unreadable));
        let nested = (0..=MAX_DEPTH).fold(FieldTable::default(), |within, _| [("a", Value::Table(within))].into());
        let deep = PropertiesBuilder { headers: Some(nested), ..Default::default() };
        let text = check(&deep.encode(), "me").unwrap_err().to_string();
        assert_eq!(text, "invalid message: its headers are nested more than 64 deep");
    }

    /// A catalog and its routing table.
    struct Cluster {
        state: RwLock<State>,
        routing: Arc<routing::Routes>,
    }

    impl CatalogAccess for Cluster {
        fn catalog(&self) -> RwLockReadGuard<'_, State> {
            self.state.read()
        }

        fn propose(&self, _: &str, _: Command) -> Proposal {
            Box::pin(async { Err(ProposalError::Unavailable("no cluster".to_owned())) })
        }

        fn live(&self) -> Vec<Process> {
            Vec::new()
        }
    }

    impl Cluster {
        fn apply(&self, command: &Command) {
            let (result, changes) = self.state.write().apply(command);
            result.unwrap();
            self.routing.applied(&self.state.read(), &changes);
        }

        fn user(&self, tags: &[&str]) {
            let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
            self.apply(&Command::PutUser { name: "me".into(), password_hash: String::new(), tags });
        }

        fn allow(&self, write: &str) {
            let permissions = Permissions { write: Pattern::new(write), ..Permissions::all() };
            self.apply(&Command::SetPermissions { user: "me".into(), vhost: "/".into(), permissions });
        }
    }

    /// A publisher that repeats its properties, on a connection that refreshes its routes.
    struct Client {
        cluster: Cluster,
        routes: RouteCache,
        router: PublishRouter,
    }

    impl Client {
        fn new() -> Self {
            let routing = Arc::new(routing::Routes::new());
            let routes = RouteCache::new(Arc::clone(&routing) as _, Arc::new(ExchangeStats::default()));
            let cluster = Cluster { state: RwLock::default(), routing };
            cluster.apply(&Command::PutVhost { name: "/".into() });
            cluster.user(&[]);
            cluster.allow(".*");
            Self { cluster, routes, router: PublishRouter::default() }
        }

        fn publish(&mut self, properties: &Bytes) -> Result<Bytes, String> {
            self.routes.refresh();
            let exchange = ShortStr::from_static("amq.fanout");
            let mut message = Publish { exchange, properties: properties.clone(), ..Publish::default() };
            let source = PublishSource { access: &user("me"), reply_to: None, is_site_link: false };
            let result = self.router.route(&mut self.routes, &self.cluster, source, &mut message);
            result.map(|_| message.properties).map_err(|error| error.to_string())
        }
    }

    #[test]
    fn cached_properties_are_checked_again_after_a_permission_is_revoked() {
        let mut client = Client::new();
        let impersonating = PropertiesBuilder { user_id: Some("another".into()), ..Default::default() }.encode();
        client.cluster.user(&["impersonator"]);
        assert_eq!(client.publish(&impersonating), Ok(impersonating.clone()));
        client.cluster.user(&[]);
        assert!(
            client.publish(&impersonating).is_err_and(|text| text.starts_with("user_id property set to 'another'"))
        );
    }

    #[test]
    fn notifications_need_the_permission_to_publish_to_queues() {
        let mut client = Client::new();
        let requesting = |queue| {
            let headers = Some(FieldTable::from([(notify::HEADER, queue)]));
            PropertiesBuilder { headers, ..Default::default() }.encode()
        };
        assert!(client.publish(&requesting("outcomes".into())).is_ok_and(|stored| mark::is_set(&stored)));
        assert!(client.publish(&requesting(1.into())).is_err_and(|text| text.contains("'x-notify'")));
        client.cluster.allow("amq.fanout");
        assert_eq!(
            client.publish(&requesting("outcomes".into())).unwrap_err(),
            "access to exchange 'amq.default' in vhost '/' refused for user 'me'"
        );
    }
}
