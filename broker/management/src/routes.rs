//! All routes of the API.

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::response::{Html, Json, Response};
use axum::routing::get;

use super::fields::{Field, Kind, may};
use super::listener::admit;
use super::listing::{LIST, PAGES};
use super::operations::{Allowed, Operations, nowhere};
use super::{
    Api, about, actions, audit, backup, bindings, clients, definitions, dialect, drills, exchanges, health, history,
    leaders, limits, links, messages, metrics, nodes, overview, page, parameters, permissions, policies, policy_file,
    queues, reach, redrive, scheduled, sessions, sites, standby, timeline, traces, unwell, users, vhosts,
};

/// The longest accepted body: enough for definitions with some hundred thousand queues.
const LONGEST_BODY: usize = 64 << 20;

const FOR_A_VHOST: &[Field] = &[may("vhost", Kind::Text, "only queues of this virtual host")];
const FOR_A_QUEUE: &[Field] =
    &[may("vhost", Kind::Text, "the queue's virtual host"), may("queue", Kind::Text, "the queue's name")];
const ACTION: &[Field] = &[may("action", Kind::Text, "sync, cancel_sync, elect or acknowledge")];

/// The router of the whole API.
pub(super) fn router(api: Api) -> Router {
    let operations = cluster(resources(clients_and_messages(people(checks(Operations::new())))));
    let (router, allowed, document, page) = standby::routes(links(operations)).done();
    router
        .route("/api", get(async || (StatusCode::MOVED_PERMANENTLY, [(header::LOCATION, "/api/index.html")])))
        .route("/api/index.html", get(async || Html(page)))
        .route("/api/openapi.json", get(async || Json(document)))
        .route("/", get(page::show))
        .merge(page::files())
        .fallback(nowhere)
        .layer(from_fn_with_state(api.clone(), standby::guard))
        .layer(from_fn_with_state(api.clone(), audit::log))
        .layer(from_fn_with_state(api.clone(), dialect::translate))
        .layer(from_fn(sessions::keep))
        // A route layer, because it needs to know which route matched.
        .route_layer(from_fn(move |request, next| Allowed::say(allowed.clone(), request, next)))
        .layer(DefaultBodyLimit::max(LONGEST_BODY))
        .layer(from_fn(admit))
        .layer(map_response(head))
        .with_state(api)
}

/// The router of the metrics listener, with the paths of RabbitMQ's Prometheus plugin.
pub(super) fn metrics(api: Api) -> Router {
    Router::new()
        .route("/metrics", get(metrics::show))
        .route("/metrics/per-object", get(metrics::per_object))
        .route("/metrics/detailed", get(metrics::detailed))
        .fallback(nowhere)
        .layer(from_fn(admit))
        .with_state(api)
}

/// Adds the headers that every response has.
async fn head(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache"));
    headers.insert(header::VARY, HeaderValue::from_static("accept, accept-encoding, origin"));
    headers.insert(header::SERVER, HeaderValue::from_static("Warren"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    let policy = HeaderValue::from_static("default-src 'self'; frame-ancestors 'none'");
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(policy);
    response
}

/// Normalizes a path before routing: removes slashes at its end, and replaces the empty name of the
/// default exchange with RabbitMQ's `amq.default`.
pub(super) fn tidy(mut request: Request) -> Request {
    let path = request.uri().path();
    let trimmed = path.trim_end_matches('/');
    if path.len() < 2 || trimmed.len() == path.len() && !path.contains("//") {
        return request;
    }
    let path = if trimmed.is_empty() { "/".to_owned() } else { trimmed.replace("//", "/amq.default/") };
    let whole = request.uri().query().map_or_else(|| path.clone(), |query| format!("{path}?{query}"));
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = PathAndQuery::try_from(whole).ok().or(parts.path_and_query);
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
    request
}

fn checks(operations: Operations) -> Operations {
    operations
        .get("/health", "Whether the node serves clients", health::serving)
        .get("/health/live", "Whether the process runs", health::live)
        .get("/health/ready", "Whether the node has done what it can without the others", health::ready)
        .get("/health/primary", "Whether clients of a virtual host are served here", policy_file::is_primary)
        .query(&[FOR_A_VHOST])
        .get("/metrics", "Metrics, as Prometheus' text", metrics::show)
        .get("/metrics/per-object", "RabbitMQ's metrics, a sample for each object", metrics::per_object)
        .get("/metrics/detailed", "Some families of them", metrics::detailed)
        .query(&[metrics::rabbitmq::DETAILED])
        .get("/api/health/checks/is-in-service", "Whether the node serves clients", health::in_service)
        .get("/api/health/checks/ready-to-serve-clients", "Whether the node serves clients", health::in_service)
        .get("/api/health/checks/alarms", "Whether no alarm is raised", health::alarms)
        .get("/api/health/checks/local-alarms", "Whether this node has no alarm", health::local_alarms)
        .get("/api/health/checks/virtual-hosts", "Whether all virtual hosts run here", health::virtual_hosts)
        .get("/api/health/checks/port-listener/{port}", "Whether something listens there", health::port)
        .get("/api/health/checks/protocol-listener/{protocol}", "Whether it is spoken here", health::protocol)
        .get(
            "/api/health/checks/certificate-expiration/{within}/{unit}",
            "Whether certificates last",
            health::certificates,
        )
        .get(
            "/api/health/checks/node-is-quorum-critical",
            "Whether the others go on without this node",
            health::critical,
        )
        .get("/api/health/checks/node-is-mirror-sync-critical", "The same", health::critical)
        .get("/api/health/checks/below-node-connection-limit", "Whether there is room for clients", health::room)
        .get("/api/health/checks/metadata-store/initialized", "Whether the node knows the catalog", health::in_service)
        .get("/api/health/checks/metadata-store/initialized/with-data", "The same", health::in_service)
        .get("/api/healthchecks/node", "An old check: alarms, and whether clients are served", health::old)
        .get("/api/healthchecks/node/{node}", "The same", health::old_of)
        .get("/api/aliveness-test/{vhost}", "Publishes a message and takes it out again", about::aliveness)
}

fn people(operations: Operations) -> Operations {
    operations
        .get("/api/whoami", "Who asks", users::whoami)
        .get("/api/users", "Users", users::list)
        .query(&[LIST])
        .get("/api/users/without-permissions", "Users who may do nothing anywhere", users::without_permissions)
        .query(&[LIST])
        .post("/api/users/bulk-delete", "Deletes several users", users::delete_several)
        .body(users::DELETE)
        .get("/api/users/{name}", "A user", users::one)
        .put("/api/users/{name}", "Makes a user, or changes it", users::put)
        .body(users::PUT)
        .delete("/api/users/{name}", "Deletes a user", users::delete)
        .get("/api/users/{name}/permissions", "What a user may do", permissions::of_user)
        .query(&[LIST])
        .get("/api/users/{name}/topic-permissions", "Which routing keys a user may use", permissions::topics_of_user)
        .query(&[LIST])
        .get("/api/user-limits", "Limits of users", limits::users)
        .query(&[LIST])
        .get("/api/user-limits/{name}", "Limits of a user", limits::user)
        .put("/api/user-limits/{name}", "Sets limits of a user", limits::limit_user)
        .body(limits::PUT_USER)
        .delete("/api/user-limits/{name}", "Lifts all limits of a user", limits::free_user)
        .put("/api/user-limits/{name}/{limit}", "Sets one limit of a user", limits::limit_user_by)
        .body(limits::PUT)
        .delete("/api/user-limits/{name}/{limit}", "Lifts one limit of a user", limits::free_user_of)
        .get("/api/permissions", "What users may do where", permissions::list)
        .query(&[LIST])
        .get("/api/permissions/{vhost}/{user}", "What a user may do there", permissions::one)
        .put("/api/permissions/{vhost}/{user}", "Lets a user do something there", permissions::permit)
        .body(permissions::PUT)
        .delete("/api/permissions/{vhost}/{user}", "Shuts a user out", permissions::forbid)
        .get("/api/topic-permissions", "Which routing keys users may use", permissions::topics)
        .query(&[LIST])
        .get("/api/topic-permissions/{vhost}/{user}", "The same of one user there", permissions::topics_between)
        .put("/api/topic-permissions/{vhost}/{user}", "Limits a user's routing keys", permissions::permit_topics)
        .body(permissions::PUT_TOPICS)
        .delete("/api/topic-permissions/{vhost}/{user}", "Lets a user use all routing keys", permissions::forbid_topics)
        .query(&[permissions::CLEAR_TOPICS])
        .get("/api/topic-permissions/{vhost}/{user}/{exchange}", "The same as without exchange", permissions::topics_at)
        .delete(
            "/api/topic-permissions/{vhost}/{user}/{exchange}",
            "The same at one exchange",
            permissions::forbid_topics_at,
        )
        .get("/api/vhosts", "Virtual hosts", vhosts::list)
        .query(&[PAGES])
        .get("/api/vhosts/{name}", "A virtual host", vhosts::one)
        .put("/api/vhosts/{name}", "Makes a virtual host, or changes it", vhosts::put)
        .body(vhosts::PUT)
        .delete("/api/vhosts/{name}", "Deletes a virtual host and all in it", vhosts::delete)
        .post("/api/vhosts/{name}/deletion/protection", "Protects a virtual host from deletion", vhosts::guard)
        .delete("/api/vhosts/{name}/deletion/protection", "Lifts that", vhosts::release)
        .post("/api/vhosts/{name}/start/{node}", "Starts a virtual host: it runs with its node", vhosts::start)
        .get("/api/vhosts/{name}/permissions", "Who may do what there", permissions::of_vhost)
        .query(&[LIST])
        .get("/api/vhosts/{name}/topic-permissions", "The same for routing keys", permissions::topics_of_vhost)
        .query(&[LIST])
        .get("/api/vhosts/{name}/connections", "Connections to a virtual host", clients::connections_of_vhost)
        .query(&[PAGES])
        .get("/api/vhosts/{name}/channels", "Channels in a virtual host", clients::channels_of_vhost)
        .query(&[PAGES])
        .get("/api/vhost-limits", "Limits of virtual hosts", limits::vhosts)
        .query(&[LIST])
        .get("/api/vhost-limits/{name}", "Limits of a virtual host", limits::vhost)
        .put("/api/vhost-limits/{name}", "Sets limits of a virtual host", limits::limit_vhost)
        .body(limits::PUT_VHOST)
        .delete("/api/vhost-limits/{name}", "Lifts all limits of a virtual host", limits::free_vhost)
        .put("/api/vhost-limits/{name}/{limit}", "Sets one limit of a virtual host", limits::limit_vhost_by)
        .body(limits::PUT)
        .delete("/api/vhost-limits/{name}/{limit}", "Lifts one limit of a virtual host", limits::free_vhost_of)
}

fn clients_and_messages(operations: Operations) -> Operations {
    operations
        .get(clients::LOCAL, "For the other nodes: clients of this one", clients::local)
        .delete(clients::LOCAL, "For the other nodes: closes connections of this one", clients::close_here)
        .get("/api/connections", "Connections of clients", clients::connections)
        .query(&[PAGES])
        .get("/api/connections/username/{name}", "Connections of a user", clients::connections_of_user)
        .query(&[PAGES])
        .delete(
            "/api/connections/username/{name}",
            "Closes all connections of a user",
            clients::close_connections_of_user,
        )
        .query(&[clients::REASON])
        .get("/api/connections/{name}", "A connection", clients::connection)
        .delete("/api/connections/{name}", "Closes a connection", clients::close_connection)
        .query(&[clients::REASON])
        .get("/api/connections/{name}/channels", "Channels of a connection", clients::channels_of_connection)
        .query(&[LIST])
        .get("/api/channels", "Channels", clients::channels)
        .query(&[PAGES])
        .get("/api/channels/{name}", "A channel with its consumers", clients::channel_named)
        .get("/api/consumers", "Consumers", clients::consumers)
        .query(&[PAGES])
        .get("/api/consumers/{vhost}", "Consumers in a virtual host", clients::consumers_of_vhost)
        .query(&[PAGES])
        .get(traces::LOCAL, "For the other nodes: what was noted here of a message", traces::local)
        .get(traces::NAMES, "For the other nodes: whose connections of this one these are", traces::names)
        .get(
            "/api/vhosts/{vhost}/messages/{message_id}",
            "The way of a message through queues whose policy traces them",
            traces::of_message,
        )
        .post("/api/exchanges/{vhost}/{name}/publish", "Publishes a message", messages::publish)
        .body(messages::PUBLISH)
        .post("/api/queues/{vhost}/{name}/get", "Takes messages out of a queue", messages::get)
        .body(messages::GET)
}

fn resources(operations: Operations) -> Operations {
    operations
        .get(exchanges::LOCAL, "For the other nodes: what went through exchanges", exchanges::local)
        .get("/api/exchanges", "Exchanges", exchanges::list)
        .query(&[PAGES])
        .get("/api/exchanges/{vhost}", "Exchanges of a virtual host", exchanges::of_vhost)
        .query(&[PAGES])
        .get("/api/exchanges/{vhost}/{name}", "An exchange", exchanges::one)
        .put("/api/exchanges/{vhost}/{name}", "Declares an exchange", exchanges::declare)
        .body(exchanges::DECLARE)
        .delete("/api/exchanges/{vhost}/{name}", "Deletes an exchange", exchanges::delete)
        .query(&[exchanges::DELETE])
        .get("/api/exchanges/{vhost}/{name}/bindings/source", "Bindings out of an exchange", bindings::out_of)
        .query(&[LIST])
        .get("/api/exchanges/{vhost}/{name}/bindings/destination", "Bindings into an exchange", bindings::into)
        .query(&[LIST])
        .get(scheduled::LOCAL, "For the other nodes: what waits in a delayed-message exchange", scheduled::local)
        .get("/api/exchanges/{vhost}/{name}/scheduled", "What waits in a delayed-message exchange", scheduled::list)
        .query(&[scheduled::PAGE])
        .put(
            "/api/exchanges/{vhost}/{name}/scheduled/{id}",
            "Gives a waiting message another time",
            scheduled::reschedule,
        )
        .body(scheduled::MOVE)
        .delete("/api/exchanges/{vhost}/{name}/scheduled/{id}", "Cancels a waiting message", scheduled::cancel)
        .get(queues::LOCAL, "For the other nodes: queues that this one leads", queues::local)
        .get("/api/queues", "Queues", queues::list)
        .query(&[PAGES, queues::FILTER])
        .get("/api/queues/detailed", "The same", queues::list)
        .query(&[PAGES, queues::FILTER])
        .get("/api/queues/rebalance", "What spreading leaders anew would do", leaders::unbalanced)
        .query(&[FOR_A_VHOST])
        .post("/api/queues/rebalance", "Spreads leaders anew", leaders::rebalance)
        .query(&[FOR_A_VHOST])
        .post("/api/rebalance/queues", "The same, without telling which queues", leaders::rebalance_quietly)
        .get("/api/queues/{vhost}", "Queues of a virtual host", queues::of_vhost)
        .query(&[PAGES, queues::FILTER])
        .get("/api/queues/{vhost}/{name}", "A queue with its consumers", queues::one)
        .query(&[history::AGES])
        .put("/api/queues/{vhost}/{name}", "Declares a queue", queues::change::declare)
        .body(queues::change::DECLARE)
        .delete("/api/queues/{vhost}/{name}", "Deletes a queue", queues::change::delete)
        .query(&[queues::change::DELETE])
        .get("/api/queues/{vhost}/{name}/bindings", "Bindings to a queue", bindings::of_queue)
        .query(&[LIST])
        .delete("/api/queues/{vhost}/{name}/contents", "Deletes all ready messages", queues::change::purge)
        .post("/api/queues/{vhost}/{name}/redrive", "Moves dead letters back to their queues", redrive::redrive)
        .body(redrive::REDRIVE)
        .post("/api/queues/{vhost}/{name}/restore", "Brings back messages of a backup", backup::restore)
        .query(&[backup::FROM])
        .post("/api/queues/{vhost}/{name}/actions", "What an operator has done with one queue", actions::act)
        .body(ACTION)
        .get("/api/bindings", "Bindings", bindings::list)
        .query(&[LIST])
        .get("/api/bindings/{vhost}", "Bindings of a virtual host", bindings::list_of_vhost)
        .query(&[LIST])
        .get("/api/bindings/{vhost}/e/{source}/{kind}/{destination}", "Bindings between two", bindings::between)
        .query(&[LIST])
        .post(
            "/api/bindings/{vhost}/e/{source}/{kind}/{destination}",
            "Binds a queue (q) or an exchange (e)",
            bindings::make,
        )
        .body(bindings::BIND)
        .get("/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{props}", "A binding", bindings::one)
        .delete(
            "/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{props}",
            "Takes a binding away",
            bindings::delete,
        )
        .get("/api/policies", "Policies", policy_file::list)
        .query(&[LIST])
        .post("/api/policies", "Puts a whole policy file in force", policy_file::apply)
        .get("/api/policies/explain", "Why a queue is kept as it is", policy_file::explain)
        .query(&[FOR_A_QUEUE])
        .post("/api/policies/diff", "What a policy file would change", policy_file::diff)
        .put("/api/policies/primary", "Makes another node the primary of a policy", policy_file::move_primary)
        .get("/api/policies/{vhost}", "Policies of a virtual host", policies::of_vhost)
        .query(&[LIST])
        .get("/api/policies/{vhost}/{name}", "A policy", policies::one)
        .put("/api/policies/{vhost}/{name}", "Makes a policy, or changes it", policies::put)
        .body(policies::PUT)
        .delete("/api/policies/{vhost}/{name}", "Takes a policy away", policies::delete)
        .post("/api/policies/{vhost}/{name}/diff", "What it would change; without a body, its removal", policies::diff)
        .body(policies::PUT)
        .get("/api/operator-policies", "Operators' policies", policies::operators)
        .query(&[LIST])
        .get("/api/operator-policies/{vhost}", "Operators' policies of a virtual host", policies::operators_of_vhost)
        .query(&[LIST])
        .get("/api/operator-policies/{vhost}/{name}", "An operator's policy", policies::one_operators)
        .put(
            "/api/operator-policies/{vhost}/{name}",
            "Makes an operator's policy, or changes it",
            policies::put_operators,
        )
        .body(policies::PUT)
        .delete("/api/operator-policies/{vhost}/{name}", "Takes an operator's policy away", policies::delete_operators)
        .post(
            "/api/operator-policies/{vhost}/{name}/diff",
            "What it would change; without a body, its removal",
            policies::diff_operators,
        )
        .body(policies::PUT)
}

fn cluster(operations: Operations) -> Operations {
    operations
        .get("/api/overview", "The cluster at one glance", overview::show)
        .query(&[history::AGES])
        .get("/api/cluster-name", "The cluster's name", parameters::name)
        .put("/api/cluster-name", "Renames the cluster", parameters::rename)
        .body(parameters::RENAME)
        .get("/api/backup", "Messages and definitions as they are now, in Warren's own format", backup::save)
        .query(&[backup::ONLY])
        .post(backup::LOCAL, "For the other nodes: messages of queues that this one leads", backup::local)
        .get(backup::BROUGHT, "For the other nodes: which messages came back to a queue", backup::brought)
        .get("/api/definitions", "Everything that a new broker needs", definitions::export)
        .query(&[definitions::DOWNLOAD])
        .post("/api/definitions", "Adds what is listed; changes and removes nothing", definitions::import)
        .query(&[definitions::HOW])
        .get("/api/all-configuration", "The same as /api/definitions", definitions::export)
        .query(&[definitions::DOWNLOAD])
        .get("/api/definitions/{vhost}", "What is in one virtual host", definitions::export_vhost)
        .query(&[definitions::DOWNLOAD])
        .post("/api/definitions/{vhost}", "Imports into that virtual host", definitions::import_vhost)
        .query(&[definitions::HOW])
        .get(overview::LOCAL, "For the other nodes: what this one counts", overview::local)
        .get(timeline::LOCAL, "For the other nodes: what this one has noted", timeline::local)
        .get(
            "/api/timeline",
            "What happened lately: nodes, leaders, alarms, policies, and who changed what",
            timeline::show,
        )
        .get(reach::LOCAL, "For the other nodes: how this one reaches them", reach::local)
        .get("/api/nodes", "Nodes", nodes::list)
        .query(&[LIST, nodes::LINKS])
        .get("/api/nodes/{name}", "A node", nodes::one)
        .query(&[nodes::AGES])
        .delete("/api/nodes/{name}", "Takes a dead node out of the cluster for good", nodes::forget)
        .query(&[nodes::FORGET])
        .get("/api/nodes/{name}/memory", "A node's memory", nodes::memory)
        .get("/api/nodes/{name}/memory/relative", "The same in percent", nodes::relative_memory)
        .get("/api/nodes/{name}/drain", "How far a drain is", leaders::view)
        .put("/api/nodes/{name}/drain", "Moves everything that a node leads to others", leaders::drain)
        .delete("/api/nodes/{name}/drain", "Lets a node lead again", leaders::undrain)
        .get(
            "/api/unwell",
            "Queues and links that need attention: nobody leads them, copies are behind, …",
            unwell::show,
        )
        .get("/api/drills", "What can be done to a test cluster to see how it bears it", drills::list)
        .get("/api/drills/{drill}", "How a drill goes that was started, by its id, and what it has found", drills::one)
        .post("/api/drills/{drill}", "Starts a drill, by its name: it kills or freezes nodes", drills::start)
        .get("/api/global-parameters", "Parameters of the cluster", parameters::list_global)
        .query(&[LIST])
        .get("/api/global-parameters/{name}", "A parameter of the cluster", parameters::one_global)
        .put("/api/global-parameters/{name}", "Sets a parameter of the cluster", parameters::set_global)
        .body(parameters::PUT)
        .delete("/api/global-parameters/{name}", "Takes a parameter of the cluster away", parameters::clear_global)
        .get("/api/parameters", "Runtime parameters", parameters::list)
        .query(&[LIST])
        .get("/api/parameters/{component}", "Runtime parameters of a component", parameters::of_component)
        .query(&[LIST])
        .get("/api/parameters/{component}/{vhost}", "The same of a virtual host", parameters::of_vhost)
        .query(&[LIST])
        .get("/api/parameters/{component}/{vhost}/{name}", "A runtime parameter", parameters::one)
        .put("/api/parameters/{component}/{vhost}/{name}", "Sets a runtime parameter", parameters::set)
        .body(parameters::PUT)
        .delete("/api/parameters/{component}/{vhost}/{name}", "Takes a runtime parameter away", parameters::clear)
        .get("/api/extensions", "Extensions of the page", about::nothing)
        .get("/api/auth", "How the page logs in", about::auth)
        .post("/api/login", "Checks a login, sent as a form", about::login)
        .form(about::LOGIN)
        .delete("/api/login", "Ends a session of the management page", sessions::end)
        .get("/api/version", "The version of RabbitMQ that tools meet", about::version)
        .get("/api/feature-flags", "RabbitMQ's feature flags", about::features)
        .query(&[LIST])
        .put("/api/feature-flags/{name}/enable", "Enables a feature flag: all are", about::enable_feature)
        .get("/api/deprecated-features", "Deprecated features", about::nothing)
        .get("/api/deprecated-features/used", "Deprecated features in use", about::nothing)
        .get("/api/auth/hash_password/{password}", "A password's hash", about::hash_password)
        .get("/api/auth/attempts/{node}", "Logins at a node", about::attempts)
        .delete("/api/auth/attempts/{node}", "Forgets them", about::forget_attempts)
        .get("/api/auth/attempts/{node}/source", "Logins by address", about::attempts)
        .delete("/api/auth/attempts/{node}/source", "Forgets them", about::forget_attempts)
        .delete("/api/reset", "Forgets rates", about::reset)
}

fn links(operations: Operations) -> Operations {
    operations
        .get(links::LOCAL, "For the other nodes: links that run here", links::local)
        .delete(links::LOCAL, "For the other nodes: restarts a link that runs here", links::restart_here)
        .get("/api/shovels", "Shovels", links::shovels)
        .query(&[LIST])
        .get("/api/shovels/{vhost}", "Shovels of a virtual host", links::shovels_of_vhost)
        .query(&[LIST])
        .get("/api/shovels/vhost/{vhost}/{name}", "A shovel", links::shovel)
        .put("/api/shovels/vhost/{vhost}/{name}", "Sets a shovel up", links::put_shovel)
        .body(parameters::PUT)
        .delete("/api/shovels/vhost/{vhost}/{name}", "Takes a shovel down", links::delete_shovel)
        .delete("/api/shovels/vhost/{vhost}/{name}/restart", "Restarts a shovel", links::restart_shovel)
        .get("/api/federation-links", "Links of federation", links::federation)
        .query(&[LIST])
        .get("/api/federation-links/state/down", "Links that do not run", links::federation_down)
        .query(&[LIST])
        .get("/api/federation-links/{vhost}", "Links of federation of a virtual host", links::federation_of_vhost)
        .query(&[LIST])
        .get("/api/federation-links/{vhost}/state/down", "Those that do not run", links::federation_down_of_vhost)
        .query(&[LIST])
        .delete(
            "/api/federation-links/vhost/{vhost}/{id}/{node}/restart",
            "Restarts a link of federation",
            links::restart_federation,
        )
        .get("/api/sites", "This site of multi-active policies, and the others", sites::list)
        .put("/api/sites/drain", "Turns this site's clients away", sites::drain)
        .delete("/api/sites/drain", "Takes them again", sites::undrain)
        .put("/api/sites/{site}/lost", "Gives a site up for lost", sites::give_up)
        .delete("/api/sites/{site}/lost", "Takes it back", sites::admit)
}
