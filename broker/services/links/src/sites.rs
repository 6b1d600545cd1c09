//! Multi-active sites: the links by which this cluster copies what was published at every other
//! site. `warren_broker::sites` is what clients and operators see of sites.
//!
//! At each other site a link queue holds the messages that this site has not taken yet. A message
//! is identified by its place in that queue (`warren_convert::view::origin`), so it arrives exactly once,
//! whatever fails in between (§4.8). Messages that came over such a link are not put into the
//! link queues here, since every site copies from every other directly.
//!
//! Where sites share a queue, another kind of link takes the messages that another site's queue
//! of the same name reserves for this site, while consumers wait here (§4.9).

use warren_amqp::uri::Uri;
use warren_amqp::{FieldTable, Value};
use warren_amqp_client::Client;
use warren_broker::catalog::arguments::to_wire;
use warren_broker::sites::identity::is_warren;
use warren_broker::sites::{DRAINED, FOR_SITE};
use warren_catalog::State;
use warren_catalog::links::PURPOSE;
use warren_convert::view::origin;
use warren_policy::{Credentials, Link, Site, Sites};

use super::buffer;
use super::connector::Connector;
use super::ends::cluster_name;
use super::error::{LinkError, PlanError};
use super::federation::{self, LocalSite};
use super::headers::{BETWEEN_SITES, Hops, Marks, RECEIVED_FROM, with};
use super::json::{self, DEFAULT_VHOST, OneOrMany};
use super::plan::{
    AckMode, Authority, Extent, FarEnd, Federated, From, Kind, LinkKey, LinkPlan, Origin, QueuePlan, SourcePlan,
    TargetPlan, To,
};
use super::subscription::{Subscription, TapKind};

/// The link that copies what another site's exchange of the same name routes. `is_for_mqtt`: the exchange may have
/// subscribers without bindings.
pub(super) fn exchange_link(
    here: LocalSite<'_>,
    catalog: &State,
    (exchange, is_for_mqtt): (&str, bool),
    sites: &Sites,
    site: &Site,
) -> Result<LinkPlan, PlanError> {
    let uris = json::uris("uri", &OneOrMany::Many(site.uris.clone()), DEFAULT_VHOST)?;
    if uris.iter().any(Uri::is_local) {
        return Err(PlanError::LocalSite(site.name.clone()));
    }
    let found = catalog.exchange(here.vhost, exchange)?;
    let arguments =
        FieldTable::from([(PURPOSE.0, Value::from(PURPOSE.1)), (FOR_SITE, Value::text(here.cluster.to_owned()))]);
    let (queue, naming) = buffer::plan(catalog, (&uris, exchange), (here, exchange), arguments)?;
    // An alternate exchange gets the messages that match no binding. One that is shared too has its own link for them.
    let is_shared = |name: &str| match catalog.policies().exchange_link(here.vhost, name) {
        Some(Link::Sites(theirs)) => theirs.sites.iter().any(|other| other.name == site.name),
        _ => false,
    };
    let is_linked = |name: &str| catalog.exchange(here.vhost, name).is_ok_and(|it| !it.internal) && is_shared(name);
    let needs_all = is_for_mqtt || catalog.alternate_of(here.vhost, exchange, found).is_some_and(|it| !is_linked(it));
    let tap = if needs_all { TapKind::Fanout } else { TapKind::of(found) };
    // Bindings that the links of other sites made here are left out: those links bind at every
    // site themselves.
    let subscription = Subscription::of(here, (exchange, found), 1, Some(tap));
    let passed = with(&federation::received_from(&uris, "exchange", exchange), BETWEEN_SITES, true.into());
    let others = sites.sites.iter().map(|other| &other.name).filter(|other| **other != site.name);
    let marks = Marks {
        passed: Some((RECEIVED_FROM, passed)),
        hops: Some(Hops {
            max: usize::MAX,
            here: (here.cluster.to_owned(), here.vhost.to_owned()),
            // This cluster has a direct link from each of them.
            direct: others.cloned().collect(),
        }),
        ..Marks::default()
    };
    Ok(LinkPlan {
        key: LinkKey {
            kind: Kind::Site,
            vhost: here.vhost.to_owned(),
            name: exchange.to_owned(),
            upstream: site.name.clone(),
        },
        origin: Origin::Policy,
        source: SourcePlan {
            uris,
            address: None,
            from: From::Federated(Federated {
                exchange: exchange.to_owned(),
                kind: found.kind.name().to_owned(),
                arguments: to_wire(&found.arguments),
                flags: federation::flags_of(found),
                queue,
                naming,
                hop_filter: None,
                subscription,
                stays: false,
            }),
            prefetch: sites.prefetch,
            consumer: FieldTable::from([(origin::HEADER, Value::from(true))]),
            tag: None,
            site: Some(FarEnd { name: site.name.clone(), credentials: site.credentials.clone() }),
        },
        target: TargetPlan {
            uris: vec![Uri::local(here.vhost)],
            address: None,
            to: To::Exchange { name: Some(exchange.to_owned()), key: None },
        },
        ack: AckMode::OnConfirm,
        extent: Extent::Forever,
        lifetime: None,
        marks,
        reconnect: Some(std::time::Duration::from_secs(sites.reconnect_delay.into())),
        authority: Authority::default(),
    })
}

/// The link that moves messages from another site's queue of the same name to the one here.
pub(super) fn queue_link(here: LocalSite<'_>, queue: &str, sites: &Sites, site: &Site) -> Result<LinkPlan, PlanError> {
    let uris = json::uris("uri", &OneOrMany::Many(site.uris.clone()), DEFAULT_VHOST)?;
    if uris.iter().any(Uri::is_local) {
        return Err(PlanError::LocalSite(site.name.clone()));
    }
    let there = || QueuePlan::existing(queue);
    Ok(LinkPlan {
        key: LinkKey {
            kind: Kind::SiteQueue,
            vhost: here.vhost.to_owned(),
            name: queue.to_owned(),
            upstream: site.name.clone(),
        },
        origin: Origin::Policy,
        source: SourcePlan {
            uris,
            address: None,
            from: From::Queue(there()),
            prefetch: sites.prefetch,
            consumer: FieldTable::from([(FOR_SITE, Value::text(here.cluster.to_owned()))]),
            tag: None,
            site: Some(FarEnd { name: site.name.clone(), credentials: site.credentials.clone() }),
        },
        target: TargetPlan { uris: vec![Uri::local(here.vhost)], address: None, to: To::Queue(there()) },
        ack: AckMode::OnConfirm,
        extent: Extent::Forever,
        lifetime: None,
        marks: Marks::default(),
        reconnect: Some(std::time::Duration::from_secs(sites.reconnect_delay.into())),
        authority: Authority::default(),
    })
}

/// Whether a site reports that it is drained: then all its messages are to be fetched.
pub(super) fn is_drained(server: &FieldTable) -> bool {
    server.get(DRAINED).is_some_and(|drained| drained.as_bool() == Some(true))
}

impl FarEnd {
    /// The URI with the credentials that this node has for the site.
    pub(super) fn complete(&self, uri: &Uri) -> Result<Uri, LinkError> {
        let failed = |what: String| LinkError::Credentials { site: self.name.clone(), what };
        let text = match &self.credentials {
            None => return Ok(uri.clone()),
            Some(Credentials::File(path)) => {
                std::fs::read_to_string(path).map_err(|error| failed(format!("{path}: {error}")))?
            }
            Some(Credentials::Env(name)) => std::env::var(name).map_err(|error| failed(format!("{name}: {error}")))?,
        };
        let (username, password) =
            text.trim().split_once(':').ok_or_else(|| failed("expected user:password".to_owned()))?;
        Ok(Uri { username: username.to_owned(), password: password.to_owned(), ..uri.clone() })
    }

    /// Checks that this site answers at the URI, before anything is declared there.
    pub(super) async fn check(&self, connector: &Connector, uri: &Uri, plan: &LinkPlan) -> Result<(), LinkError> {
        let client = connector.connect(uri, &plan.key.to_string()).await.map_err(LinkError::source)?;
        let is_warren = is_warren(client.server_properties());
        let named = self.check_name(&client);
        client.close().await.map_err(LinkError::source)?;
        named?;
        // Other brokers do not reserve messages for a site.
        if plan.key.kind == Kind::SiteQueue && !is_warren {
            return Err(LinkError::NotWarren(self.name.clone()));
        }
        Ok(())
    }

    /// Checks that a connection leads to this site.
    pub(super) fn check_name(&self, client: &Client) -> Result<(), LinkError> {
        let found = cluster_name(client);
        if found == self.name { Ok(()) } else { Err(LinkError::WrongCluster { expected: self.name.clone(), found }) }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use std::io::Write;

    use warren_catalog::Command;
    use warren_policy::Scope;

    use super::*;

    fn sites() -> Sites {
        let site = |name: &str| Site { name: name.into(), uris: vec![format!("amqp://{name}:1")], credentials: None };
        Sites { scope: Scope::Exchange, sites: vec![site("b"), site("c")], prefetch: 7, reconnect_delay: 1 }
    }

    fn catalog() -> State {
        let mut state = State::default();
        state.apply(&Command::PutVhost { name: "/".into() }).0.unwrap();
        state
    }

    #[test]
    fn a_site_link_requests_origins_and_drops_indirect_messages() {
        let catalog = catalog();
        let sites = sites();
        let here = LocalSite { cluster: "a", vhost: "/" };
        let plan = exchange_link(here, &catalog, ("amq.topic", false), &sites, &sites.sites[0]).unwrap();
        assert_eq!(plan.source.consumer.get(origin::HEADER), Some(Value::from(true)));
        let From::Federated(Federated { queue, .. }) = &plan.source.from else { panic!("not federated") };
        assert_eq!(queue.name, "federation: amq.topic -> a");
        assert_eq!(queue.arguments.as_ref().unwrap().get(FOR_SITE), Some(Value::from("a")));
        let hops = plan.marks.hops.unwrap();
        assert_eq!((hops.max, hops.direct), (usize::MAX, vec!["c".to_owned()]));
        let local = Site { uris: vec!["amqp://".into()], ..sites.sites[0].clone() };
        assert!(exchange_link(here, &catalog, ("amq.topic", false), &sites, &local).is_err());
    }

    #[test]
    fn credentials_are_read_where_the_link_runs() {
        let uri: Uri = "amqp://h:1/v".parse().unwrap();
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "me:se:cret").unwrap();
        let path = file.path().display().to_string();
        let end = |credentials| FarEnd { name: "b".into(), credentials };
        let complete = end(Some(Credentials::File(path))).complete(&uri).unwrap();
        assert_eq!((complete.username.as_str(), complete.password.as_str()), ("me", "se:cret"));
        assert_eq!(complete.vhost, "v");
        assert_eq!(end(None).complete(&uri).unwrap(), uri);
        let missing = end(Some(Credentials::Env("WARREN_NO_SUCH".into()))).complete(&uri).unwrap_err();
        assert!(missing.to_string().contains("WARREN_NO_SUCH"), "{missing}");
    }
}
