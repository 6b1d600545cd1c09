//! Users, permissions, virtual hosts and their limits.

use warren_catalog::{UserLimits, VhostLimits};

use crate::auth::access::{ADMINISTRATOR, ANY_USER, MONITORING, OBSERVE};
use crate::handlers::{clients, limits, overview, permissions, queues, users, vhosts};
use crate::listing::{LIST, PAGES};
use crate::routes::operations::Operations;

pub(super) fn add(operations: Operations) -> Operations {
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
        .body(warren_definitions::users::FIELDS)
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
        .get("/api/users/{name}/queues", OBSERVE, "The queues that a user has created", queues::of_user)
        .query(&[PAGES, queues::FILTER])
        .get("/api/user-limits", ANY_USER, "Lists user limits", limits::users)
        .query(&[LIST])
        .get("/api/user-limits/{name}", ANY_USER, "A user's limits", limits::user)
        .put("/api/user-limits/{name}", ADMINISTRATOR, "Sets a user's limits", limits::set::<UserLimits>)
        .body(limits::PUT_USER)
        .delete("/api/user-limits/{name}", ADMINISTRATOR, "Clears a user's limits", limits::clear::<UserLimits>)
        .put(
            "/api/user-limits/{name}/{limit}",
            ADMINISTRATOR,
            "Sets one limit of a user",
            limits::set_one::<UserLimits>,
        )
        .body(limits::PUT)
        .delete(
            "/api/user-limits/{name}/{limit}",
            ADMINISTRATOR,
            "Clears one limit of a user",
            limits::clear_one_of_user,
        )
        .get("/api/permissions", ADMINISTRATOR, "Lists permissions", permissions::list)
        .query(&[LIST])
        .get(
            "/api/permissions/{vhost}/{user}",
            ADMINISTRATOR,
            "A user's permissions in a virtual host",
            permissions::one,
        )
        .put("/api/permissions/{vhost}/{user}", ADMINISTRATOR, "Sets permissions", permissions::permit)
        .body(warren_definitions::permissions::FIELDS)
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
        .body(warren_definitions::permissions::TOPIC_FIELDS)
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
        .query(&[PAGES, overview::BACKLOG])
        .get("/api/vhosts/{name}", OBSERVE, "A virtual host", vhosts::one)
        .put("/api/vhosts/{name}", ADMINISTRATOR, "Creates or updates a virtual host", vhosts::put)
        .body(warren_definitions::vhosts::FIELDS)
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
        .put("/api/vhost-limits/{name}", ADMINISTRATOR, "Sets a virtual host's limits", limits::set::<VhostLimits>)
        .body(limits::PUT_VHOST)
        .delete(
            "/api/vhost-limits/{name}",
            ADMINISTRATOR,
            "Clears a virtual host's limits",
            limits::clear::<VhostLimits>,
        )
        .put(
            "/api/vhost-limits/{name}/{limit}",
            ADMINISTRATOR,
            "Sets one limit of a virtual host",
            limits::set_one::<VhostLimits>,
        )
        .body(limits::PUT)
        .delete(
            "/api/vhost-limits/{name}/{limit}",
            ADMINISTRATOR,
            "Clears one limit of a virtual host",
            limits::clear_one::<VhostLimits>,
        )
}
