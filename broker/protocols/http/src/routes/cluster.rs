//! Nodes, backups, definitions, parameters and logins.

use crate::auth::access::{
    ADMINISTRATOR, ANY_USER, GLOBAL_PARAMETERS, MONITORING, OBSERVE, PEER, PEER_ADMINISTRATOR, PEER_MONITORING,
    POLICYMAKER, PUBLIC, SET_POLICY,
};
use crate::auth::sessions;
use crate::handlers::{
    about, archive, backup, balance, connectivity, definitions, degraded, drills, incidents, leaders, nodes, overview,
    parameters, spans, timeline, verification,
};
use crate::listing::LIST;
use crate::routes::operations::Operations;

pub(super) fn add(operations: Operations) -> Operations {
    operations
        .get("/api/overview", OBSERVE, "An overview of the cluster", overview::show)
        .query(&[spans::AGES, overview::BACKLOG])
        .get("/api/cluster-name", ANY_USER, "The cluster's name", parameters::name)
        .put("/api/cluster-name", ADMINISTRATOR, "Renames the cluster", parameters::rename)
        .body(parameters::RENAME)
        .get("/api/backup", ADMINISTRATOR, "A backup of messages and definitions", backup::save)
        .query(&[backup::SCOPE])
        .post(backup::LOCAL, PEER_ADMINISTRATOR, "Internal: this node's part of a backup", backup::local)
        .get(backup::RESTORED, PEER_ADMINISTRATOR, "Internal: messages already restored to a queue", backup::restored)
        .get("/api/archive", MONITORING, "The state of archiving, and the restorable point", archive::show)
        .get(archive::PLAN, ADMINISTRATOR, "For a restore: the definitions and queues at a past time", archive::plan)
        .query(&[archive::POINT])
        .post(archive::CONTENTS, ADMINISTRATOR, "For a restore: verifies an archived queue", archive::contents)
        .post(archive::MESSAGES, ADMINISTRATOR, "For a restore: messages of an archived queue", archive::messages)
        .post("/api/verify", ADMINISTRATOR, "Reads and compares the replicas of queues", verification::verify)
        .body(verification::SCOPE)
        .post(verification::LOCAL, PEER_ADMINISTRATOR, "Internal: reads a replica on this node", verification::local)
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
        .get(
            connectivity::LOCAL,
            PEER_MONITORING,
            "Internal: this node's links to the other nodes",
            connectivity::local,
        )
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
        .delete(
            "/api/nodes/{name}/drain",
            ADMINISTRATOR,
            "Undrains a node, and cancels its decommissioning",
            leaders::undrain,
        )
        .get(
            "/api/balance",
            MONITORING,
            "The load of each node, the imbalance, and the progress of moves",
            balance::show,
        )
        .get(
            "/api/balance/plan",
            MONITORING,
            "The moves of replicas and leaders that a rebalance would make",
            balance::dry_run,
        )
        .query(&[balance::PLAN])
        .post("/api/balance/rebalance", ADMINISTRATOR, "Rebalances replicas and leaders", balance::rebalance)
        .body(balance::REBALANCE)
        .delete("/api/balance/rebalance", ADMINISTRATOR, "Cancels the running rebalance", balance::cancel)
        .post(
            "/api/balance/decommission",
            ADMINISTRATOR,
            "Moves everything off nodes and removes them",
            balance::decommission,
        )
        .body(balance::DECOMMISSION)
        .get("/api/unwell", OBSERVE, "Queues and links that are degraded or down", degraded::show)
        .get("/api/incidents", MONITORING, "Unacknowledged integrity incidents of all nodes", incidents::list)
        .delete("/api/incidents/{id}", ADMINISTRATOR, "Acknowledges an incident", incidents::acknowledge)
        .get(incidents::LOCAL, PEER_MONITORING, "Internal: this node's incidents", incidents::local)
        .delete(
            incidents::LOCAL_ONE,
            PEER_ADMINISTRATOR,
            "Internal: acknowledges an incident of this node",
            incidents::acknowledge_local,
        )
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
        .get("/api/deprecated-features", ANY_USER, "The deprecated features that are denied", about::denied_features)
        .get("/api/deprecated-features/used", ANY_USER, "Deprecated features in use", about::nothing)
        .get("/api/auth/hash_password/{password}", ADMINISTRATOR, "Hashes a password", about::hash_password)
        .get("/api/auth/attempts/{node}", MONITORING, "Login attempts at a node", about::attempts)
        .delete("/api/auth/attempts/{node}", MONITORING, "Resets the login attempts", about::forget_attempts)
        .get("/api/auth/attempts/{node}/source", MONITORING, "Login attempts by address", about::attempts)
        .delete("/api/auth/attempts/{node}/source", MONITORING, "Resets the login attempts", about::forget_attempts)
        .delete("/api/reset", ADMINISTRATOR, "Resets message rates", about::reset)
}
