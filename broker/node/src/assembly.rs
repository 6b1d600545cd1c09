//! Creates the parts of a node on its open data directory.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use warren_archive::Archiver;
use warren_broker::auth::passwords::Passwords;
use warren_broker::delivery::direct::Direct;
use warren_broker::monitoring::events::{EventQueue, Events};
use warren_broker::monitoring::incidents::Incidents;
use warren_broker::routing::Routes;
use warren_broker::shard::{Shards, ShardsConfig};
use warren_broker::storage::integrity::{Inspector, Scrubber};
use warren_broker::transfer::Moves;
use warren_client_layer::Clients;
use warren_config::Config;
use warren_http_client::model::Resources;
use warren_membership::Membership;
use warren_store::Database;

use crate::catalog_requests::Proposals;
use crate::exit_record::ExitRecord;
use crate::handle::{Node, Stage};
use crate::protocols::Description;
use crate::sockets::Sockets;
use crate::{NodeError, addresses, alarms, memory, settings};

/// The other ends of the node's channels, for tasks that start later.
pub(super) struct Channels {
    pub(super) moves: mpsc::UnboundedReceiver<Vec<Moves>>,
    pub(super) events: EventQueue,
    pub(super) listed: watch::Sender<Vec<Description>>,
    pub(super) blocked: watch::Sender<Option<Arc<str>>>,
    pub(super) measured: watch::Sender<Resources>,
    pub(super) policy_problem: watch::Sender<Option<String>>,
}

/// Creates the node and its client layer, which may use `client_sockets` descriptors.
pub(super) async fn assemble(
    config: Config,
    sockets: &Sockets,
    database: Arc<Database>,
    incidents: Incidents,
    client_sockets: usize,
) -> Result<(Arc<Node>, Arc<Clients>, Channels), NodeError> {
    let Sockets { trust, peer, http, amqp, optional, https, additional, tokens, backends } = sockets;
    let listeners = settings::listeners(&config, http, additional, amqp)?;
    let advertised = optional.iter().map(|(it, _)| it.advertised.clone()).collect();
    let listed = watch::Sender::new(Vec::from_iter(optional.iter().map(|(it, _)| it.clone())));
    let memory = memory::budget(&config);
    memory::log_oversized_limits(&config);
    let bucket = settings::open_bucket(&config, &memory)?;
    alarms::limit_backlogs(&config);
    let membership = settings::membership(&config, peer, http, amqp.first(), advertised, trust.clone()).await?;
    let names = addresses::advertised_names(&config, &membership);
    warren_membership::clock::set_phase(database.node());
    let membership = Membership::open(membership, database.clone())?;
    let (transfers, moves) = mpsc::unbounded_channel();
    let (events, event_queue) = Events::new();
    let events = Arc::new(events);
    let shard_count = settings::shards(&config, &memory);
    let shards = Shards::start(ShardsConfig {
        me: membership.process(),
        count: shard_count,
        settings: memory::fit_shards(settings::shard(&config), shard_count, &memory),
        store: database.clone(),
        catalog: Arc::new(Proposals::new(membership.clone(), Arc::clone(&events))),
        bucket: bucket.clone(),
        memory: memory.clone(),
        transfers,
        incidents: incidents.clone(),
    })?;
    let routes = Arc::new(Routes::of_node(membership.process().node));
    let (blocked, is_blocked) = watch::channel(None);
    let (measured, resources) = watch::channel(Resources::default());
    let (policy_problem, policy_file) = watch::channel(None);
    let client_settings = settings::clients(&config, client_sockets, &memory);
    let inspector = Arc::new(Inspector::new(Arc::clone(&database), Arc::new(shards.clone())));
    let scrubber =
        settings::scrub(&config).map(|it| Arc::new(Scrubber::new(Arc::clone(&inspector), &config.node.data, it)));
    let node = Arc::new(Node {
        database,
        membership: membership.clone(),
        shards,
        inspector,
        scrubber,
        archiver: Archiver::new(bucket, settings::archiver(&config)),
        links: OnceLock::new(),
        routes,
        spool: client_settings.spool.clone(),
        direct: Arc::new(Direct::new(membership.process().node)),
        events,
        incidents,
        remote: Arc::default(),
        passwords: Passwords::new(config.kafka.offers_scram()),
        tokens: tokens.clone(),
        backends: backends.clone(),
        blocked: is_blocked,
        resources,
        optional: listed.subscribe(),
        listeners,
        tls: settings::tls_servers(amqp, https.as_ref(), additional),
        exchange_stats: Arc::default(),
        since: Instant::now(),
        exit_record: ExitRecord::open(&config.node.data, membership.process().boot),
        stage: Mutex::new(Stage::Starting),
        awaits_peers: false.into(),
        exclusion: Mutex::default(),
        policy_file,
        registry: Arc::default(),
        max_connections: client_settings.max_connections,
        buffers: memory::SizedBuffers::new(&config, &memory),
        memory,
        other_password_hash: OnceLock::new(),
        names,
        config,
    });
    let clients = Clients::new(node.clone(), Arc::clone(&node.registry), client_settings);
    Ok((node, clients, Channels { moves, events: event_queue, listed, blocked, measured, policy_problem }))
}
