//! Shovels, federation and multi-active sites.

use crate::auth::access::{ADMINISTRATOR, OBSERVE, PEER, PEER_ADMINISTRATOR, POLICYMAKER, SET_POLICY};
use crate::handlers::{links, parameters, sites};
use crate::listing::LIST;
use crate::routes::operations::Operations;

pub(super) fn add(operations: Operations) -> Operations {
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
