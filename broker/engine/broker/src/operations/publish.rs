//! Publishing, whatever protocol a message comes by: checks permissions and properties, and finds
//! the message's destinations.

use std::sync::Arc;

use bytes::Bytes;
use tracing::debug;
use warren_amqp::table::MAX_DEPTH;
use warren_amqp::wire::WireError;
use warren_amqp::{Properties, Sequence, ShortStr};
use warren_convert::amqp091::{notify, schedule};
use warren_replication::types::QueueId;

use super::{Access, OperationError, Routes, orders};
use crate::direct::{self, Address};
use crate::mqtt::Audience;
use crate::ports::{Addressed, CatalogAccess};
use crate::routing::copies;
use crate::{first_death, sites};

/// A message to publish, without its body.
#[derive(Debug)]
pub struct Publishing<'a> {
    /// The exchange to publish to.
    pub exchange: &'a ShortStr,
    /// The message's routing key.
    pub routing_key: &'a ShortStr,
    /// The original topic of an MQTT message.
    pub topic: Option<&'a str>,
    /// As AMQP encodes them.
    pub properties: Bytes,
    /// Where direct replies to this channel go, if it consumes them.
    pub reply_to: Option<Address>,
    /// The message comes from another multi-active site, over a link that states its origin.
    pub from_site: bool,
}

/// Where a message goes, and with which properties.
#[derive(Debug)]
pub struct Destinations {
    /// The target queues.
    pub queues: Arc<[QueueId]>,
    /// The direct MQTT subscribers.
    pub audience: Audience,
    /// The requesters, if the message is a direct reply.
    pub replies: Vec<Address>,
    /// The properties to store with the message.
    pub properties: Bytes,
}

/// Finds the destinations of a publisher's messages. It remembers the last valid properties,
/// because publishers tend to repeat them.
#[derive(Debug, Default)]
pub struct Publisher {
    checked: Vec<u8>,
    /// [`Routes::renewals`] when they were checked.
    renewals: u64,
    asks: Asks,
}

/// What properties ask for that most do not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Asks {
    /// The message is a request: `reply-to` names the pseudo-queue [`direct::QUEUE`].
    reply: bool,
    /// The headers `CC` or `BCC` name further routing keys; see [`copies`].
    copies: bool,
    /// The publisher wants to hear what becomes of the message; see [`notify`].
    notice: bool,
    /// The message may change what waits in a delayed-message exchange; see [`schedule`].
    order: bool,
    /// The headers claim that the message has died before, and the publisher is not trusted with that;
    /// see [`first_death`].
    deaths: bool,
}

impl Publisher {
    /// The destinations of a message. There are none if no queue is bound.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn route(
        &mut self,
        routes: &mut Routes,
        cluster: &dyn CatalogAccess,
        access: &Access,
        publishing: Publishing<'_>,
    ) -> Result<Destinations, OperationError> {
        let Publishing { exchange, routing_key, topic, properties, reply_to, from_site } = publishing;
        let parsed = || Properties::parse(&properties).ok();
        let (queues, audience) = routes.find(cluster, access, exchange, (routing_key, topic), parsed)?;
        if properties != self.checked || routes.renewals() != self.renewals {
            let mut asks = check(&properties, access, || access.may_impersonate(&cluster.catalog()))?;
            // Both kinds of header name a queue. A link's messages were written by others, so its own
            // rights say nothing about them; links remove `x-notify` where it must not apply.
            if asks.notice && !access.is_link() {
                access.check_any_queue(&cluster.catalog())?;
            }
            if asks.deaths && !access.is_link() {
                match access.check_any_queue(&cluster.catalog()) {
                    Err(error) if access.is_undecided() => return Err(error),
                    checked => asks.deaths = checked.is_err(),
                }
            }
            (self.asks, self.renewals) = (asks, routes.renewals());
            // Copied, because a slice would keep the whole read buffer alive. Encoded properties begin
            // with flags, so the first ones never equal the empty initial value and are always checked.
            properties[..].clone_into(&mut self.checked);
        }
        if self.asks.order {
            orders::check(&cluster.catalog(), &access.vhost, exchange.as_str(), &properties)?;
        }
        let mut replies = Vec::new();
        if exchange.is_empty() {
            replies.extend(Address::parse(routing_key.as_bytes()));
        }
        let mut destinations = Destinations { queues, audience, replies, properties };
        if self.asks.reply || self.asks.copies || self.asks.notice || self.asks.deaths {
            let publishing = (exchange, routing_key, topic, reply_to, from_site);
            self.arrange(routes, cluster, access, publishing, &mut destinations)?;
        }
        if from_site {
            destinations.queues = without_site_links(cluster, destinations.queues);
        }
        Ok(destinations)
    }

    /// Applies what the properties ask for: an address for direct replies, the mark, and further routing keys.
    fn arrange(
        &self,
        routes: &Routes,
        cluster: &dyn CatalogAccess,
        access: &Access,
        (exchange, routing_key, topic, reply_to, from_site): (
            &ShortStr,
            &ShortStr,
            Option<&str>,
            Option<Address>,
            bool,
        ),
        destinations: &mut Destinations,
    ) -> Result<(), OperationError> {
        let mut parsed = parse(&destinations.properties)?;
        if self.asks.reply {
            parsed = parse(&addressed(&parsed, reply_to)?)?;
        }
        if self.asks.deaths {
            let mut distrusted = parsed.to_builder();
            distrusted.headers = distrusted.headers.as_ref().map(first_death::distrust);
            parsed = parse(&distrusted.encode())?;
        }
        destinations.properties = copies::kept(&parsed);
        // A message from another site's queue was already routed by these keys there.
        let copies = self.asks.copies && !(from_site && exchange.is_empty());
        let Some(headers) = parsed.headers().filter(|_| copies) else { return Ok(()) };
        let selected = copies::keys(&headers).map_err(|error| OperationError::PreconditionFailed(error.to_string()))?;
        if exchange.is_empty() {
            destinations.replies.extend(selected.iter().filter_map(|key| Address::parse(key)));
            destinations.replies.sort_unstable();
            destinations.replies.dedup();
        }
        let keys: Vec<&str> = std::iter::once(routing_key.as_str())
            .chain(selected.iter().filter_map(|key| std::str::from_utf8(key).ok()))
            .collect();
        let message = Addressed { keys: &keys, topic, properties: Some(&parsed) };
        (destinations.queues, destinations.audience) = routes.find_all(cluster, access, exchange, message)?;
        Ok(())
    }
}

/// The properties of a request, with the requester's address as `reply-to`.
fn addressed(properties: &Properties, reply_to: Option<Address>) -> Result<Bytes, OperationError> {
    let missing = || OperationError::PreconditionFailed("fast reply consumer does not exist".to_owned());
    let mut addressed = properties.to_builder();
    addressed.reply_to = Some(reply_to.ok_or_else(missing)?.to_string().into());
    Ok(addressed.encode())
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

fn parse(properties: &Bytes) -> Result<Properties, OperationError> {
    Properties::parse(properties).map_err(|error| {
        debug!(%error, "cannot decode content properties");
        match error {
            WireError::TooDeep => OperationError::PreconditionFailed(format!(
                "invalid message: its headers are nested more than {MAX_DEPTH} deep"
            )),
            _ => OperationError::Unreadable,
        }
    })
}

/// Checks that the properties can be decoded, that the expiration, the sequence and the
/// wish for notices are valid, and that the user id is the user's own, unless this user may impersonate others.
fn check(properties: &Bytes, access: &Access, may_impersonate: impl FnOnce() -> bool) -> Result<Asks, OperationError> {
    let properties = parse(properties)?;
    if let Some(expiration) = properties.expiration() {
        let text = String::from_utf8_lossy(&expiration);
        if let Some(why) = expiration_error(&text) {
            return Err(OperationError::PreconditionFailed(format!("invalid expiration '{text}': {why}")));
        }
    }
    match properties.user_id() {
        Some(named) if named != access.user.as_bytes() && !may_impersonate() => {
            return Err(OperationError::PreconditionFailed(access.user_id_mismatch(&named)));
        }
        _ => {}
    }
    Sequence::read(properties.as_bytes()).map_err(|error| OperationError::PreconditionFailed(error.to_string()))?;
    let headers = properties.headers();
    let wish = headers.as_ref().map(notify::read).transpose();
    let wish = wish.map_err(|text| OperationError::PreconditionFailed(text.to_owned()))?;
    Ok(Asks {
        reply: properties.reply_to().is_some_and(|queue| queue == direct::QUEUE),
        copies: copies::are_asked_for(&properties),
        notice: wish.flatten().is_some(),
        order: schedule::is_likely(properties.as_bytes()),
        deaths: headers.is_some_and(|headers| headers.iter().any(|(name, _)| first_death::is_claimed_by(&name))),
    })
}

/// Ten years: the longest time to live, in milliseconds.
const MOST_EXPIRATION: u64 = 315_360_000_000;

/// What is wrong with an expiration, in RabbitMQ's words.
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
            let fits = digits.parse::<u64>().is_ok_and(|number| number <= MOST_EXPIRATION);
            (!fits).then(|| format!("{{value_too_large,{digits}}}"))
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use std::collections::BTreeSet;

    use parking_lot::{RwLock, RwLockReadGuard};
    use warren_amqp::{FieldTable, PropertiesBuilder, Value};
    use warren_catalog::{Command, Pattern, Permissions, State};
    use warren_convert::amqp091::mark;
    use warren_replication::types::Process;

    use super::*;
    use crate::auth::Identity;
    use crate::counters::ExchangeStats;
    use crate::ports::{Proposal, ProposalError};
    use crate::routing;

    fn user(name: &str) -> Access {
        Access::of(Identity::internal(name), "/")
    }

    #[test]
    fn properties_are_refused_for_what_is_wrong_with_them() {
        let good =
            PropertiesBuilder { user_id: Some("me".into()), expiration: Some("60000".into()), ..Default::default() };
        let check = |properties: &Bytes, name: &str| check(properties, &user(name), || name == "impersonator");
        assert_eq!(check(&good.encode(), "me"), Ok(Asks::default()));
        assert_eq!(check(&good.encode(), "impersonator"), Ok(Asks::default()));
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

    /// A catalog with the routes that follow it.
    struct Cluster {
        state: RwLock<State>,
        routing: Arc<routing::Routes>,
    }

    impl CatalogAccess for Cluster {
        fn catalog(&self) -> RwLockReadGuard<'_, State> {
            self.state.read()
        }

        fn propose(&self, _: &str, _: Command) -> Proposal {
            Box::pin(async { Err(ProposalError::Unavailable("nobody is there".to_owned())) })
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
            let tags = tags.iter().map(|tag| (*tag).to_owned()).collect::<BTreeSet<_>>();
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
        routes: Routes,
        publisher: Publisher,
    }

    impl Client {
        fn new() -> Self {
            let routing = Arc::new(routing::Routes::new());
            let routes = Routes::new(Arc::clone(&routing) as _, Arc::new(ExchangeStats::default()));
            let cluster = Cluster { state: RwLock::default(), routing };
            cluster.apply(&Command::PutVhost { name: "/".into() });
            cluster.user(&[]);
            cluster.allow(".*");
            Self { cluster, routes, publisher: Publisher::default() }
        }

        fn publish(&mut self, properties: &Bytes) -> Result<Bytes, String> {
            self.routes.refresh();
            let (exchange, routing_key) = (&ShortStr::from_static("amq.fanout"), &ShortStr::default());
            let properties = properties.clone();
            let publishing =
                Publishing { exchange, routing_key, topic: None, properties, reply_to: None, from_site: false };
            let found = self.publisher.route(&mut self.routes, &self.cluster, &user("me"), publishing);
            found.map(|found| found.properties).map_err(|error| error.to_string())
        }
    }

    #[test]
    fn who_loses_a_right_cannot_go_on_with_the_same_properties() {
        let mut client = Client::new();
        let anothers = PropertiesBuilder { user_id: Some("another".into()), ..Default::default() }.encode();
        client.cluster.user(&["impersonator"]);
        assert_eq!(client.publish(&anothers), Ok(anothers.clone()));
        client.cluster.user(&[]);
        assert!(client.publish(&anothers).is_err_and(|text| text.starts_with("user_id property set to 'another'")));
    }

    #[test]
    fn notices_need_the_right_to_publish_to_queues() {
        let mut client = Client::new();
        let asking = |queue| {
            let headers = Some(FieldTable::from([(notify::HEADER, queue)]));
            PropertiesBuilder { headers, ..Default::default() }.encode()
        };
        assert!(client.publish(&asking("heard".into())).is_ok_and(|kept| mark::is_set(&kept)));
        assert!(client.publish(&asking(1.into())).is_err_and(|text| text.contains("'x-notify'")));
        client.cluster.allow("amq.fanout");
        assert_eq!(
            client.publish(&asking("heard".into())).unwrap_err(),
            "access to exchange 'amq.default' in vhost '/' refused for user 'me'"
        );
    }
}
