//! The route table of the API. Each route names its method, path, access rule, summary and handler.

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::response::{Html, Json, Response};
use axum::routing::get;

use super::access::{
    ADMINISTRATOR, ANY_USER, DECLARE, GLOBAL_PARAMETERS, MANAGE, METRICS, MONITORING, OBSERVE, OPERATOR_POLICY, PEER,
    PEER_ADMINISTRATOR, PEER_MONITORING, POLICYMAKER, PUBLIC, SET_OPERATOR_POLICY, SET_POLICY,
};
use super::fields::{Field, Kind, may};
use super::listener::admit;
use super::listing::{LIST, PAGES};
use super::operations::{Allowed, Operations, nowhere};
use super::{
    Api, about, actions, backup, bindings, clients, definitions, dialect, drills, exchanges, health, history, leaders,
    limits, links, messages, metrics, nodes, overview, page, parameters, permissions, policies, policy_file, queues,
    reach, redrive, scheduled, sessions, sites, standby, timeline, traces, unwell, users, vhosts,
};

/// The longest accepted body: enough for definitions with some hundred thousand queues.
pub(super) const LONGEST_BODY: usize = 64 << 20;

const FOR_A_VHOST: &[Field] = &[may("vhost", Kind::Text, "only queues of this virtual host")];
const FOR_A_QUEUE: &[Field] =
    &[may("vhost", Kind::Text, "the queue's virtual host"), may("queue", Kind::Text, "the queue's name")];
const ACTION: &[Field] = &[may("action", Kind::Text, "sync, cancel_sync, elect or acknowledge")];

/// All operations of the API.
pub(super) fn table() -> Operations {
    standby::routes(links(cluster(resources(clients_and_messages(people(checks(super::cluster_checks::routes(
        Operations::new(),
    ))))))))
}

/// The router of the whole API.
pub(super) fn router(api: Api) -> Router {
    let (router, allowed, document, page) = table().done(&api);
    router
        .route("/api", get(async || (StatusCode::MOVED_PERMANENTLY, [(header::LOCATION, "/api/index.html")])))
        .route("/api/index.html", get(async || Html(page)))
        .route("/api/openapi.json", get(async || Json(document)))
        .route("/", get(page::show))
        .merge(page::files())
        .fallback(nowhere)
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
        .get("/health", PUBLIC, "Whether the node serves clients", health::serving)
        .get("/health/live", PUBLIC, "Liveness probe", health::live)
        .get("/health/ready", PUBLIC, "Readiness probe", health::ready)
        .get("/health/primary", PUBLIC, "Whether this node serves clients of a virtual host", policy_file::is_primary)
        .query(&[FOR_A_VHOST])
        .get("/metrics", METRICS, "Metrics in the Prometheus text format", metrics::show)
        .get("/metrics/per-object", METRICS, "RabbitMQ's metrics, with a sample per object", metrics::per_object)
        .get("/metrics/detailed", METRICS, "Selected families of RabbitMQ's per-object metrics", metrics::detailed)
        .query(&[metrics::rabbitmq::DETAILED])
        .get("/api/health/checks/is-in-service", ANY_USER, "Whether the node serves clients", health::in_service)
        .get(
            "/api/health/checks/ready-to-serve-clients",
            ANY_USER,
            "Whether the node serves clients",
            health::in_service,
        )
        .get("/api/health/checks/alarms", ANY_USER, "Fails if any node has an alarm", health::alarms)
        .get("/api/health/checks/local-alarms", ANY_USER, "Fails if this node has an alarm", health::local_alarms)
        .get(
            "/api/health/checks/virtual-hosts",
            OBSERVE,
            "Whether all virtual hosts are running",
            health::virtual_hosts,
        )
        .get("/api/health/checks/port-listener/{port}", ANY_USER, "Whether the node listens on a port", health::port)
        .get(
            "/api/health/checks/protocol-listener/{protocol}",
            ANY_USER,
            "Whether the node has a listener for a protocol",
            health::protocol,
        )
        .get(
            "/api/health/checks/certificate-expiration/{within}/{unit}",
            ANY_USER,
            "Fails if a certificate expires within the period",
            health::certificates,
        )
        .get(
            "/api/health/checks/node-is-quorum-critical",
            OBSERVE,
            "Fails if stopping this node would cause an outage",
            health::critical,
        )
        .get(
            "/api/health/checks/node-is-mirror-sync-critical",
            OBSERVE,
            "Same as node-is-quorum-critical",
            health::critical,
        )
        .get(
            "/api/health/checks/below-node-connection-limit",
            ANY_USER,
            "Whether the node is below its connection limit",
            health::room,
        )
        .get(
            "/api/health/checks/metadata-store/initialized",
            ANY_USER,
            "Whether the node has loaded the catalog",
            health::in_service,
        )
        .get(
            "/api/health/checks/metadata-store/initialized/with-data",
            ANY_USER,
            "Whether the node has loaded the catalog",
            health::in_service,
        )
        .get("/api/healthchecks/node", ANY_USER, "Legacy check of alarms and availability", health::old)
        .get("/api/healthchecks/node/{node}", ANY_USER, "Legacy check of a named node", health::old_of)
        .get("/api/aliveness-test/{vhost}", MANAGE, "Publishes and consumes a test message", about::aliveness)
}

fn people(operations: Operations) -> Operations {
    operations
        .get("/api/whoami", ANY_USER, "The authenticated user", users::whoami)
        .get("/api/users", MONITORING, "Lists users", users::list)
        .query(&[LIST])
        .get(
            "/api/users/without-permissions",
            ADMINISTRATOR,
            "Lists users without permissions",
            users::without_permissions,
        )
        .query(&[LIST])
        .post("/api/users/bulk-delete", ADMINISTRATOR, "Deletes several users", users::delete_several)
        .body(users::DELETE)
        .get("/api/users/{name}", ADMINISTRATOR, "A user", users::one)
        .put("/api/users/{name}", ADMINISTRATOR, "Creates or updates a user", users::put)
        .body(users::PUT)
        .delete("/api/users/{name}", ADMINISTRATOR, "Deletes a user", users::delete)
        .get("/api/users/{name}/permissions", ADMINISTRATOR, "A user's permissions", permissions::of_user)
        .query(&[LIST])
        .get(
            "/api/users/{name}/topic-permissions",
            ADMINISTRATOR,
            "A user's topic permissions",
            permissions::topics_of_user,
        )
        .query(&[LIST])
        .get("/api/user-limits", ANY_USER, "Lists user limits", limits::users)
        .query(&[LIST])
        .get("/api/user-limits/{name}", ANY_USER, "A user's limits", limits::user)
        .put("/api/user-limits/{name}", ADMINISTRATOR, "Sets a user's limits", limits::limit_user)
        .body(limits::PUT_USER)
        .delete("/api/user-limits/{name}", ADMINISTRATOR, "Clears a user's limits", limits::free_user)
        .put("/api/user-limits/{name}/{limit}", ADMINISTRATOR, "Sets one limit of a user", limits::limit_user_by)
        .body(limits::PUT)
        .delete("/api/user-limits/{name}/{limit}", ADMINISTRATOR, "Clears one limit of a user", limits::free_user_of)
        .get("/api/permissions", ADMINISTRATOR, "Lists permissions", permissions::list)
        .query(&[LIST])
        .get(
            "/api/permissions/{vhost}/{user}",
            ADMINISTRATOR,
            "A user's permissions in a virtual host",
            permissions::one,
        )
        .put("/api/permissions/{vhost}/{user}", ADMINISTRATOR, "Sets permissions", permissions::permit)
        .body(permissions::PUT)
        .delete("/api/permissions/{vhost}/{user}", ADMINISTRATOR, "Revokes permissions", permissions::forbid)
        .get("/api/topic-permissions", ADMINISTRATOR, "Lists topic permissions", permissions::topics)
        .query(&[LIST])
        .get(
            "/api/topic-permissions/{vhost}/{user}",
            ADMINISTRATOR,
            "A user's topic permissions in a virtual host",
            permissions::topics_between,
        )
        .put(
            "/api/topic-permissions/{vhost}/{user}",
            ADMINISTRATOR,
            "Sets topic permissions",
            permissions::permit_topics,
        )
        .body(permissions::PUT_TOPICS)
        .delete(
            "/api/topic-permissions/{vhost}/{user}",
            ADMINISTRATOR,
            "Clears topic permissions",
            permissions::forbid_topics,
        )
        .query(&[permissions::CLEAR_TOPICS])
        .get(
            "/api/topic-permissions/{vhost}/{user}/{exchange}",
            ADMINISTRATOR,
            "A user's topic permissions in a virtual host",
            permissions::topics_at,
        )
        .delete(
            "/api/topic-permissions/{vhost}/{user}/{exchange}",
            ADMINISTRATOR,
            "Clears the topic permissions for one exchange",
            permissions::forbid_topics_at,
        )
        .get("/api/vhosts", OBSERVE, "Lists virtual hosts", vhosts::list)
        .query(&[PAGES])
        .get("/api/vhosts/{name}", OBSERVE, "A virtual host", vhosts::one)
        .put("/api/vhosts/{name}", ADMINISTRATOR, "Creates or updates a virtual host", vhosts::put)
        .body(vhosts::PUT)
        .delete("/api/vhosts/{name}", ADMINISTRATOR, "Deletes a virtual host and everything in it", vhosts::delete)
        .post("/api/vhosts/{name}/deletion/protection", ADMINISTRATOR, "Enables deletion protection", vhosts::guard)
        .delete(
            "/api/vhosts/{name}/deletion/protection",
            ADMINISTRATOR,
            "Disables deletion protection",
            vhosts::release,
        )
        .post(
            "/api/vhosts/{name}/start/{node}",
            ADMINISTRATOR,
            "No effect: virtual hosts run with their node",
            vhosts::start,
        )
        .get("/api/vhosts/{name}/permissions", ADMINISTRATOR, "Permissions in a virtual host", permissions::of_vhost)
        .query(&[LIST])
        .get(
            "/api/vhosts/{name}/topic-permissions",
            ADMINISTRATOR,
            "Topic permissions in a virtual host",
            permissions::topics_of_vhost,
        )
        .query(&[LIST])
        .get("/api/vhosts/{name}/connections", OBSERVE, "Connections to a virtual host", clients::connections_of_vhost)
        .query(&[PAGES])
        .get("/api/vhosts/{name}/channels", OBSERVE, "Channels in a virtual host", clients::channels_of_vhost)
        .query(&[PAGES])
        .get("/api/vhost-limits", OBSERVE, "Lists virtual host limits", limits::vhosts)
        .query(&[LIST])
        .get("/api/vhost-limits/{name}", OBSERVE, "A virtual host's limits", limits::vhost)
        .put("/api/vhost-limits/{name}", ADMINISTRATOR, "Sets a virtual host's limits", limits::limit_vhost)
        .body(limits::PUT_VHOST)
        .delete("/api/vhost-limits/{name}", ADMINISTRATOR, "Clears a virtual host's limits", limits::free_vhost)
        .put(
            "/api/vhost-limits/{name}/{limit}",
            ADMINISTRATOR,
            "Sets one limit of a virtual host",
            limits::limit_vhost_by,
        )
        .body(limits::PUT)
        .delete(
            "/api/vhost-limits/{name}/{limit}",
            ADMINISTRATOR,
            "Clears one limit of a virtual host",
            limits::free_vhost_of,
        )
}

fn clients_and_messages(operations: Operations) -> Operations {
    operations
        .get(clients::LOCAL, PEER, "Internal: this node's clients", clients::local)
        .delete(clients::LOCAL, PEER, "Internal: closes connections of this node", clients::close_here)
        .get("/api/connections", OBSERVE, "Lists connections", clients::connections)
        .query(&[PAGES])
        .get("/api/connections/username/{name}", MONITORING, "A user's connections", clients::connections_of_user)
        .query(&[PAGES])
        .delete(
            "/api/connections/username/{name}",
            ADMINISTRATOR,
            "Closes all connections of a user",
            clients::close_connections_of_user,
        )
        .query(&[clients::REASON])
        .get("/api/connections/{name}", OBSERVE, "A connection", clients::connection)
        .delete("/api/connections/{name}", MANAGE, "Closes a connection", clients::close_connection)
        .query(&[clients::REASON])
        .get("/api/connections/{name}/channels", OBSERVE, "A connection's channels", clients::channels_of_connection)
        .query(&[LIST])
        .get("/api/channels", OBSERVE, "Lists channels", clients::channels)
        .query(&[PAGES])
        .get("/api/channels/{name}", OBSERVE, "A channel with its consumers", clients::channel_named)
        .get("/api/consumers", OBSERVE, "Lists consumers", clients::consumers)
        .query(&[PAGES])
        .get("/api/consumers/{vhost}", OBSERVE, "Consumers in a virtual host", clients::consumers_of_vhost)
        .query(&[PAGES])
        .get(traces::LOCAL, PEER, "Internal: this node's trace of a message", traces::local)
        .get(traces::NAMES, PEER, "Internal: names of this node's connections", traces::names)
        .get(
            "/api/vhosts/{vhost}/messages/{message_id}",
            OBSERVE,
            "The trace of a message through traced queues",
            traces::of_message,
        )
        .post("/api/exchanges/{vhost}/{name}/publish", MANAGE, "Publishes a message", messages::publish)
        .body(messages::PUBLISH)
        .post("/api/queues/{vhost}/{name}/get", MANAGE, "Gets messages from a queue", messages::get)
        .body(messages::GET)
}

fn resources(operations: Operations) -> Operations {
    operations
        .get(exchanges::LOCAL, PEER, "Internal: this node's exchange statistics", exchanges::local)
        .get("/api/exchanges", OBSERVE, "Lists exchanges", exchanges::list)
        .query(&[PAGES])
        .get("/api/exchanges/{vhost}", OBSERVE, "Exchanges in a virtual host", exchanges::of_vhost)
        .query(&[PAGES])
        .get("/api/exchanges/{vhost}/{name}", OBSERVE, "An exchange", exchanges::one)
        .put("/api/exchanges/{vhost}/{name}", DECLARE, "Declares an exchange", exchanges::declare)
        .body(exchanges::DECLARE)
        .delete("/api/exchanges/{vhost}/{name}", MANAGE, "Deletes an exchange", exchanges::delete)
        .query(&[exchanges::DELETE])
        .get("/api/exchanges/{vhost}/{name}/bindings/source", OBSERVE, "Bindings from an exchange", bindings::out_of)
        .query(&[LIST])
        .get("/api/exchanges/{vhost}/{name}/bindings/destination", OBSERVE, "Bindings to an exchange", bindings::into)
        .query(&[LIST])
        .get(scheduled::LOCAL, PEER, "Internal: scheduled messages on this node", scheduled::local)
        .get("/api/exchanges/{vhost}/{name}/scheduled", MANAGE, "Lists scheduled messages", scheduled::list)
        .query(&[scheduled::PAGE])
        .put("/api/exchanges/{vhost}/{name}/scheduled/{id}", MANAGE, "Reschedules a message", scheduled::reschedule)
        .body(scheduled::MOVE)
        .delete(
            "/api/exchanges/{vhost}/{name}/scheduled/{id}",
            MANAGE,
            "Cancels a scheduled message",
            scheduled::cancel,
        )
        .get(queues::LOCAL, PEER, "Internal: queues that this node leads", queues::local)
        .get("/api/queues", OBSERVE, "Lists queues", queues::list)
        .query(&[PAGES, queues::FILTER])
        .get("/api/queues/detailed", OBSERVE, "Lists queues", queues::list)
        .query(&[PAGES, queues::FILTER])
        .get("/api/queues/rebalance", OBSERVE, "The moves that rebalancing would make", leaders::unbalanced)
        .query(&[FOR_A_VHOST])
        .post("/api/queues/rebalance", ADMINISTRATOR, "Rebalances queue leaders", leaders::rebalance)
        .query(&[FOR_A_VHOST])
        .post(
            "/api/rebalance/queues",
            ADMINISTRATOR,
            "Rebalances queue leaders, with an empty response",
            leaders::rebalance_quietly,
        )
        .get("/api/queues/{vhost}", OBSERVE, "Queues in a virtual host", queues::of_vhost)
        .query(&[PAGES, queues::FILTER])
        .get("/api/queues/{vhost}/{name}", OBSERVE, "A queue with its consumers", queues::one)
        .query(&[history::AGES])
        .put("/api/queues/{vhost}/{name}", DECLARE, "Declares a queue", queues::change::declare)
        .body(queues::change::DECLARE)
        .delete("/api/queues/{vhost}/{name}", MANAGE, "Deletes a queue", queues::change::delete)
        .query(&[queues::change::DELETE])
        .get("/api/queues/{vhost}/{name}/bindings", OBSERVE, "Bindings to a queue", bindings::of_queue)
        .query(&[LIST])
        .delete("/api/queues/{vhost}/{name}/contents", MANAGE, "Purges a queue", queues::change::purge)
        .post("/api/queues/{vhost}/{name}/redrive", MANAGE, "Moves dead letters back to their queues", redrive::redrive)
        .body(redrive::REDRIVE)
        .post("/api/queues/{vhost}/{name}/restore", ADMINISTRATOR, "Restores messages from a backup", backup::restore)
        .query(&[backup::FROM])
        .post(
            "/api/queues/{vhost}/{name}/actions",
            ADMINISTRATOR,
            "Performs an action on a queue's replicas",
            actions::act,
        )
        .body(ACTION)
        .get("/api/bindings", OBSERVE, "Lists bindings", bindings::list)
        .query(&[LIST])
        .get("/api/bindings/{vhost}", OBSERVE, "Bindings in a virtual host", bindings::list_of_vhost)
        .query(&[LIST])
        .get(
            "/api/bindings/{vhost}/e/{source}/{kind}/{destination}",
            OBSERVE,
            "Bindings between a source and a destination",
            bindings::between,
        )
        .query(&[LIST])
        .post(
            "/api/bindings/{vhost}/e/{source}/{kind}/{destination}",
            DECLARE,
            "Binds a queue (q) or an exchange (e)",
            bindings::make,
        )
        .body(bindings::BIND)
        .get("/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{props}", OBSERVE, "A binding", bindings::one)
        .delete(
            "/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{props}",
            MANAGE,
            "Deletes a binding",
            bindings::delete,
        )
        .get("/api/policies", MANAGE, "Lists policies", policy_file::list)
        .query(&[LIST])
        .post("/api/policies", ADMINISTRATOR, "Applies a policy file", policy_file::apply)
        .get("/api/policies/explain", MANAGE, "Explains which policy applies to a queue", policy_file::explain)
        .query(&[FOR_A_QUEUE])
        .post("/api/policies/diff", MANAGE, "The changes that a policy file would make", policy_file::diff)
        .put(
            "/api/policies/primary",
            ADMINISTRATOR,
            "Moves the primary of a policy to another node",
            policy_file::move_primary,
        )
        .get("/api/policies/{vhost}", MANAGE, "Policies in a virtual host", policies::of_vhost)
        .query(&[LIST])
        .get("/api/policies/{vhost}/{name}", POLICYMAKER, "A policy", policies::one)
        .put("/api/policies/{vhost}/{name}", SET_POLICY, "Creates or updates a policy", policies::put)
        .body(policies::PUT)
        .delete("/api/policies/{vhost}/{name}", POLICYMAKER, "Deletes a policy", policies::delete)
        .post(
            "/api/policies/{vhost}/{name}/diff",
            MANAGE,
            "The changes that a policy, or without a body its deletion, would make",
            policies::diff,
        )
        .body(policies::PUT)
        .get("/api/operator-policies", MANAGE, "Lists operator policies", policies::operators)
        .query(&[LIST])
        .get(
            "/api/operator-policies/{vhost}",
            MANAGE,
            "Operator policies in a virtual host",
            policies::operators_of_vhost,
        )
        .query(&[LIST])
        .get("/api/operator-policies/{vhost}/{name}", OPERATOR_POLICY, "An operator policy", policies::one_operators)
        .put(
            "/api/operator-policies/{vhost}/{name}",
            SET_OPERATOR_POLICY,
            "Creates or updates an operator policy",
            policies::put_operators,
        )
        .body(policies::PUT)
        .delete(
            "/api/operator-policies/{vhost}/{name}",
            OPERATOR_POLICY,
            "Deletes an operator policy",
            policies::delete_operators,
        )
        .post(
            "/api/operator-policies/{vhost}/{name}/diff",
            MANAGE,
            "The changes that an operator policy, or without a body its deletion, would make",
            policies::diff_operators,
        )
        .body(policies::PUT)
}

fn cluster(operations: Operations) -> Operations {
    operations
        .get("/api/overview", OBSERVE, "An overview of the cluster", overview::show)
        .query(&[history::AGES])
        .get("/api/cluster-name", ANY_USER, "The cluster's name", parameters::name)
        .put("/api/cluster-name", ADMINISTRATOR, "Renames the cluster", parameters::rename)
        .body(parameters::RENAME)
        .get("/api/backup", ADMINISTRATOR, "A backup of messages and definitions", backup::save)
        .query(&[backup::ONLY])
        .post(backup::LOCAL, PEER_ADMINISTRATOR, "Internal: this node's part of a backup", backup::local)
        .get(backup::BROUGHT, PEER_ADMINISTRATOR, "Internal: messages already restored to a queue", backup::brought)
        .get("/api/definitions", ADMINISTRATOR, "Exports definitions", definitions::export)
        .query(&[definitions::DOWNLOAD])
        .post("/api/definitions", ADMINISTRATOR, "Imports definitions; removes nothing", definitions::import)
        .query(&[definitions::HOW])
        .get("/api/all-configuration", ADMINISTRATOR, "Same as /api/definitions", definitions::export)
        .query(&[definitions::DOWNLOAD])
        .get(
            "/api/definitions/{vhost}",
            ADMINISTRATOR,
            "Exports the definitions of a virtual host",
            definitions::export_vhost,
        )
        .query(&[definitions::DOWNLOAD])
        .post(
            "/api/definitions/{vhost}",
            ADMINISTRATOR,
            "Imports definitions into a virtual host",
            definitions::import_vhost,
        )
        .query(&[definitions::HOW])
        .get(overview::LOCAL, PEER, "Internal: this node's statistics", overview::local)
        .get(timeline::LOCAL, PEER_MONITORING, "Internal: this node's timeline", timeline::local)
        .get(
            "/api/timeline",
            MONITORING,
            "Recent events of nodes, leaders, alarms and policies, and changes by users",
            timeline::show,
        )
        .get(reach::LOCAL, PEER_MONITORING, "Internal: this node's links to the other nodes", reach::local)
        .get("/api/nodes", OBSERVE, "Lists nodes", nodes::list)
        .query(&[LIST, nodes::LINKS])
        .get("/api/nodes/{name}", MONITORING, "A node", nodes::one)
        .query(&[nodes::AGES])
        .delete("/api/nodes/{name}", ADMINISTRATOR, "Permanently removes a dead node from the cluster", nodes::forget)
        .query(&[nodes::FORGET])
        .get("/api/nodes/{name}/memory", MONITORING, "A node's memory use", nodes::memory)
        .get("/api/nodes/{name}/memory/relative", MONITORING, "A node's memory use in percent", nodes::relative_memory)
        .get("/api/nodes/{name}/drain", OBSERVE, "The progress of a drain", leaders::view)
        .put("/api/nodes/{name}/drain", ADMINISTRATOR, "Moves all leaders off a node", leaders::drain)
        .delete("/api/nodes/{name}/drain", ADMINISTRATOR, "Lets a drained node lead queues again", leaders::undrain)
        .get("/api/unwell", OBSERVE, "Queues and links that are degraded or down", unwell::show)
        .get("/api/drills", MONITORING, "Lists the drills of a test cluster", drills::list)
        .get("/api/drills/{drill}", MONITORING, "The progress and result of a drill, by its id", drills::one)
        .post("/api/drills/{drill}", ADMINISTRATOR, "Starts a drill by its name; kills or freezes nodes", drills::start)
        .get("/api/global-parameters", GLOBAL_PARAMETERS, "Lists global parameters", parameters::list_global)
        .query(&[LIST])
        .get("/api/global-parameters/{name}", GLOBAL_PARAMETERS, "A global parameter", parameters::one_global)
        .put("/api/global-parameters/{name}", ADMINISTRATOR, "Sets a global parameter", parameters::set_global)
        .body(parameters::PUT)
        .delete("/api/global-parameters/{name}", ADMINISTRATOR, "Deletes a global parameter", parameters::clear_global)
        .get("/api/parameters", POLICYMAKER, "Lists runtime parameters", parameters::list)
        .query(&[LIST])
        .get("/api/parameters/{component}", POLICYMAKER, "Runtime parameters of a component", parameters::of_component)
        .query(&[LIST])
        .get(
            "/api/parameters/{component}/{vhost}",
            POLICYMAKER,
            "Runtime parameters of a component in a virtual host",
            parameters::of_vhost,
        )
        .query(&[LIST])
        .get("/api/parameters/{component}/{vhost}/{name}", POLICYMAKER, "A runtime parameter", parameters::one)
        .put("/api/parameters/{component}/{vhost}/{name}", SET_POLICY, "Sets a runtime parameter", parameters::set)
        .body(parameters::PUT)
        .delete(
            "/api/parameters/{component}/{vhost}/{name}",
            POLICYMAKER,
            "Deletes a runtime parameter",
            parameters::clear,
        )
        .get("/api/extensions", ANY_USER, "Extensions of the management page", about::nothing)
        .get("/api/auth", PUBLIC, "The management page's login method", about::auth)
        .post("/api/login", PUBLIC, "Checks a login that is sent as a form", about::login)
        .form(about::LOGIN)
        .delete("/api/login", PUBLIC, "Ends a session of the management page", sessions::end)
        .get("/api/version", ANY_USER, "The RabbitMQ version that the node reports", about::version)
        .get("/api/feature-flags", ANY_USER, "RabbitMQ's feature flags", about::features)
        .query(&[LIST])
        .put(
            "/api/feature-flags/{name}/enable",
            ADMINISTRATOR,
            "No effect: all feature flags are enabled",
            about::enable_feature,
        )
        .get("/api/deprecated-features", ANY_USER, "Deprecated features", about::nothing)
        .get("/api/deprecated-features/used", ANY_USER, "Deprecated features in use", about::nothing)
        .get("/api/auth/hash_password/{password}", ADMINISTRATOR, "Hashes a password", about::hash_password)
        .get("/api/auth/attempts/{node}", MONITORING, "Login attempts at a node", about::attempts)
        .delete("/api/auth/attempts/{node}", MONITORING, "Resets the login attempts", about::forget_attempts)
        .get("/api/auth/attempts/{node}/source", MONITORING, "Login attempts by address", about::attempts)
        .delete("/api/auth/attempts/{node}/source", MONITORING, "Resets the login attempts", about::forget_attempts)
        .delete("/api/reset", ADMINISTRATOR, "Resets message rates", about::reset)
}

fn links(operations: Operations) -> Operations {
    operations
        .get(links::LOCAL, PEER, "Internal: links that run on this node", links::local)
        .delete(links::LOCAL, PEER_ADMINISTRATOR, "Internal: restarts a link on this node", links::restart_here)
        .get("/api/shovels", OBSERVE, "Lists shovels", links::shovels)
        .query(&[LIST])
        .get("/api/shovels/{vhost}", OBSERVE, "Shovels in a virtual host", links::shovels_of_vhost)
        .query(&[LIST])
        .get("/api/shovels/vhost/{vhost}/{name}", OBSERVE, "A shovel", links::shovel)
        .put("/api/shovels/vhost/{vhost}/{name}", SET_POLICY, "Creates or updates a shovel", links::put_shovel)
        .body(parameters::PUT)
        .delete("/api/shovels/vhost/{vhost}/{name}", POLICYMAKER, "Deletes a shovel", links::delete_shovel)
        .delete("/api/shovels/vhost/{vhost}/{name}/restart", ADMINISTRATOR, "Restarts a shovel", links::restart_shovel)
        .get("/api/federation-links", OBSERVE, "Lists federation links", links::federation)
        .query(&[LIST])
        .get("/api/federation-links/state/down", OBSERVE, "Federation links that are down", links::federation_down)
        .query(&[LIST])
        .get("/api/federation-links/{vhost}", OBSERVE, "Federation links in a virtual host", links::federation_of_vhost)
        .query(&[LIST])
        .get(
            "/api/federation-links/{vhost}/state/down",
            OBSERVE,
            "Federation links in a virtual host that are down",
            links::federation_down_of_vhost,
        )
        .query(&[LIST])
        .delete(
            "/api/federation-links/vhost/{vhost}/{id}/{node}/restart",
            ADMINISTRATOR,
            "Restarts a federation link",
            links::restart_federation,
        )
        .get("/api/sites", OBSERVE, "This multi-active site and its links to the others", sites::list)
        .put("/api/sites/drain", ADMINISTRATOR, "Drains this site: rejects its clients", sites::drain)
        .delete("/api/sites/drain", ADMINISTRATOR, "Accepts this site's clients again", sites::undrain)
        .put("/api/sites/{site}/lost", ADMINISTRATOR, "Marks a site as lost", sites::give_up)
        .delete("/api/sites/{site}/lost", ADMINISTRATOR, "Readmits a lost site", sites::admit)
}
