"""The HTTP requests of the matrix, each with the rule that the broker must enforce.

The rules are stated here independently of the broker's route table. Every operation in /api/openapi.json needs at
least one case. An operation that would disrupt the cluster gets an invalid argument: `success` is then the error
that only an authorized caller receives.
"""

import dataclasses
from collections.abc import Callable
from typing import NamedTuple

from tests.authorization.api import OK, Endpoint, Reply, Request
from tests.authorization.devices import leave_session
from tests.authorization.fixtures import (
    ALL,
    DIRECT,
    DURABLE,
    POLICY,
    RESET,
    TOPICS,
    URI,
    Tenant,
    message,
    publish,
    schedule,
    shovel,
    user,
)
from tests.authorization.rules import (
    ADMINISTRATOR,
    CALLER_PASSWORD,
    EVERYONE,
    MANAGEMENT,
    MONITORING,
    NOBODY,
    POLICYMAKER,
    USERS,
    Caller,
    Cell,
    Rule,
    in_vhost,
)

OWN_FORM = "warren+json"
OLD_DIALECT = "warren-0.1"

# The routes of release 0.1.0. In its dialect they refuse with 403.
OLD_ROUTES = {
    "GET": "nodes nodes/*/drain queues queues/rebalance policies policies/explain parameters parameters/* "
           "parameters/*/* parameters/*/*/* shovels federation-links local/links sites users vhosts",
    "POST": "queues/rebalance queues/*/*/actions policies policies/diff",
    "PUT": "nodes/*/drain policies/primary parameters/*/*/* shovels/vhost/*/* sites/drain sites/*/lost users/* "
           "vhosts/* vhost-limits/* user-limits/* topic-permissions/*/* permissions/*/*",
    "DELETE": "nodes/* nodes/*/drain parameters/*/*/* shovels/vhost/*/* shovels/vhost/*/*/restart sites/drain "
              "sites/*/lost users/* vhosts/* vhost-limits/* user-limits/* topic-permissions/*/* permissions/*/*",
}


def matches(template: str, path: str) -> bool:
    """Whether a path fits a template whose variable segments are `*` or `{name}`."""
    wanted = template.split("/")
    found = path.partition("?")[0].split("/")
    return len(wanted) == len(found) and all(
        one == other or one.startswith(("*", "{")) for one, other in zip(wanted, found))


class Refusal(NamedTuple):
    """The status that these roles get when they are refused."""

    status: str
    roles: Rule


@dataclasses.dataclass
class Route:
    """One request, sent by every caller."""

    request: Request
    rule: Rule
    # Distinguishes cases with the same method and path.
    variant: str = ""
    # Run as guest beforehand, so that the request has something to change.
    needs: tuple[Request | Callable[[Endpoint, Tenant, Caller], None], ...] = ()
    success: str = OK
    # The status of a refusal, for the cells in which it is not 401.
    refused_as: Refusal | None = None
    # A name that the response must contain for our tenant, and the roles for which it must contain theirs.
    lists: tuple[str, frozenset[str]] | None = None
    # A name that the response must contain for the requested tenant.
    shows: str = ""
    # Kinds of markers that any allowed caller may see here, despite `rules.readers`.
    reveals: tuple[str, ...] = ()
    # Whether the request can change state although it is a GET.
    writes: bool = False
    # Whether `needs` depends on the caller.
    per_caller: bool = False
    # Whether the request fails if its object exists.
    creates_once: bool = False
    # The fields that differ in a response form.
    forms: dict[str, dict] = dataclasses.field(default_factory=dict)

    is_http = True

    def in_form(self, form: str) -> "Route":
        return dataclasses.replace(self, **self.forms.get(form, {}))

    @property
    def name(self) -> str:
        return f"{self.request.method} {self.request.target}" + (f" ({self.variant})" if self.variant else "")

    @property
    def changes(self) -> bool:
        return self.writes or self.request.method != "GET"

    @property
    def consumes(self) -> bool:
        """Whether a success uses up what `needs` provides."""
        return self.creates_once or self.request.method == "DELETE" or self.request.path.endswith("bulk-delete")

    def sent(self, tenant: Tenant) -> Request:
        return tenant.fill(self.request)

    def send(self, endpoint: Endpoint, tenant: Tenant, caller: Caller) -> Reply:
        tenant.values |= {"caller": caller.name, "listener": str(endpoint.amqp[1])}
        return endpoint.send(self.sent(tenant), None if caller.anonymous else (caller.name, CALLER_PASSWORD))

    def expected(self, cell: Cell, form: str) -> str:
        if cell.allowed:
            return self.success
        if self.refused_as and cell.caller.role in getattr(self.refused_as.roles, cell.column, NOBODY):
            return self.refused_as.status
        is_old = any(matches(route, self.request.path) for route in OLD_ROUTES[self.request.method].split())
        # Release 0.1.0 had no pagination, so a request for a page is from a newer client.
        is_old &= form == OLD_DIALECT and "?page=" not in self.request.path
        return "403" if is_old and not cell.caller.anonymous else "401"


def get(path: str, rule: Rule, **options) -> Route:
    return Route(Request("GET", path), rule, **options)


def put(path: str, body: object, rule: Rule, **options) -> Route:
    return Route(Request("PUT", path, body), rule, **options)


def post(path: str, body: object, rule: Rule, **options) -> Route:
    return Route(Request("POST", path, body), rule, **options)


def delete(path: str, rule: Rule, **options) -> Route:
    return Route(Request("DELETE", path), rule, **options)


def put_and_delete(path: str, body: object, rule: Rule, *needs: Request) -> list[Route]:
    return [put(path, body, rule, needs=(*needs, Request("DELETE", path))),
            delete(path, rule, needs=(*needs, Request("PUT", path, body)))]


def caller_connects(endpoint: Endpoint, tenant: Tenant, caller: Caller) -> None:
    tenant.connect(endpoint, "caller-connection", (caller.name, CALLER_PASSWORD))


def scratch_user_connects(endpoint: Endpoint, tenant: Tenant, _: Caller) -> None:
    tenant.connect(endpoint, "scratch-connection", (tenant.fill("$scratch-user"), SCRATCH_PASSWORD))


def device_connects(endpoint: Endpoint, tenant: Tenant, _: Caller) -> None:
    leave_session(endpoint, tenant, "scratch")


PUBLIC = Rule(EVERYONE)
ANY_TAG = Rule(MANAGEMENT)
MONITORS = Rule(MONITORING)
POLICYMAKERS = Rule(POLICYMAKER)
ADMINISTRATORS = Rule(ADMINISTRATOR)
NODES_ONLY = Rule(NOBODY)
# Statistics and topology.
OBSERVE = in_vhost(MANAGEMENT, MONITORING)
MONITOR = in_vhost(MONITORING, MONITORING)
# Policies and parameters.
READ_SETTINGS = in_vhost(MANAGEMENT, ADMINISTRATOR)
CONFIGURE = in_vhost(POLICYMAKER, ADMINISTRATOR)
ADMINISTER = in_vhost(ADMINISTRATOR, ADMINISTRATOR)
# Operations that AMQP has too: no tag replaces the configure, write and read permissions.
USE = Rule(MANAGEMENT, NOBODY, NOBODY)
LINK = Rule(POLICYMAKER, NOBODY, NOBODY)

# Another user's connection is treated as if it did not exist.
HIDDEN = Refusal("404", in_vhost(MANAGEMENT, MANAGEMENT))
HIDDEN_IN_VHOST = Refusal("404", in_vhost(MANAGEMENT, NOBODY))
# These pass the check of the route and then fail as bad requests.
REFUSED_PUBLISH = Refusal("400", Rule(NOBODY, MANAGEMENT, ADMINISTRATOR))
INVALID_LINK = Refusal("400", CONFIGURE)

SCRATCH_PASSWORD = "scratch-password"
SCRATCH_USER = Request("PUT", "users/$scratch-user", user(SCRATCH_PASSWORD))
SCRATCH_PERMISSIONS = Request("PUT", "permissions/$vhost/$scratch-user", ALL)
SCRATCH_CONNECTION = (SCRATCH_USER, SCRATCH_PERMISSIONS, scratch_user_connects)
SCRATCH_TOPICS = (SCRATCH_USER, Request("PUT", "topic-permissions/$vhost/$scratch-user", TOPICS))
SCRATCH_QUEUE = Request("PUT", "queues/$vhost/$scratch-queue", DURABLE)
SCRATCH_POLICY = POLICY | {"pattern": "^$scratch-queue"}
PROTECTION = "vhosts/$protected-vhost/deletion/protection"
PROTECTED_VHOST = Request("PUT", "vhosts/$protected-vhost", {})
LOCAL = "amqp:///$vhost"
THEIR_URI = "amqp:///theirs-vhost"
SHOVEL = "parameters/shovel/$vhost/$scratch-shovel"
SHOVEL_ROUTE = "shovels/vhost/$vhost/$scratch-shovel"
UPSTREAM = "parameters/federation-upstream/$vhost/$scratch-upstream"
LIMITS = "parameters/vhost-limits/$vhost/limits"
RESTORE_LIMITS = Request("PUT", "vhost-limits/$vhost/max-queues", {"value": 1000})
IMPORTED_QUEUE = {"name": "$imported-queue", "vhost": "$vhost", "durable": True, "auto_delete": False, "arguments": {}}
REMOVE_IMPORTED = (Request("DELETE", "queues/$vhost/$imported-queue"),)


def bindings(kind: str, destination: str) -> list[Route]:
    path = f"bindings/$vhost/e/$exchange/{kind}/{destination}"
    bind = Request("POST", path, {"routing_key": "scratch"})
    unbind = Request("DELETE", f"{path}/scratch")
    return [
        get(path, OBSERVE, shows="$key"),
        get(f"{path}/$key", OBSERVE),
        Route(bind, USE, needs=(unbind,)),
        Route(unbind, USE, needs=(bind,)),
    ]


def crossing_links(path: str, bodies: dict[str, dict]) -> list[Route]:
    """Links in our vhost with a local end in a vhost where no caller has permissions."""
    return [put(path, body, Rule(NOBODY), variant=variant, needs=(Request("DELETE", path),), refused_as=INVALID_LINK)
            for variant, body in bodies.items()]


CROSSING_SHOVELS = {
    "from their vhost": shovel(THEIR_URI, LOCAL),
    "to their vhost": shovel(LOCAL, THEIR_URI),
    "second URI in their vhost": shovel([LOCAL, THEIR_URI], LOCAL),
    "from the default vhost": shovel("amqp:///%2F", LOCAL),
}

# Routes that RabbitMQ 4.2 has. Their outcomes are compared with the recording.
SHARED = [
    *(get(f"health/checks/{check}", ANY_TAG) for check in (
        "is-in-service", "ready-to-serve-clients", "alarms", "local-alarms", "virtual-hosts", "port-listener/$listener",
        "protocol-listener/amqp", "certificate-expiration/1/days", "below-node-connection-limit",
        "metadata-store/initialized", "metadata-store/initialized/with-data")),
    get("healthchecks/node", ANY_TAG),
    get("healthchecks/node/$node", ANY_TAG),
    get("aliveness-test/$vhost", USE, writes=True),

    get("overview", ANY_TAG),
    get("whoami", ANY_TAG),
    get("extensions", ANY_TAG),
    get("version", ANY_TAG),
    get("auth", PUBLIC),
    get("cluster-name", ANY_TAG),
    put("cluster-name", {"name": "renamed"}, ADMINISTRATORS,
        needs=(Request("PUT", "cluster-name", {"name": "warren"}),)),
    get("feature-flags", ANY_TAG),
    put("feature-flags/quorum_queue/enable", {}, ADMINISTRATORS),
    get("deprecated-features", ANY_TAG),
    get("deprecated-features/used", ANY_TAG),
    get("auth/hash_password/example", ADMINISTRATORS),
    get("auth/attempts/$node", MONITORS),
    get("auth/attempts/$node/source", MONITORS),
    delete("auth/attempts/$node", MONITORS),
    delete("auth/attempts/$node/source", MONITORS),
    # In Warren's own form, this is the cluster state that `warren status` shows to every management user.
    get("nodes", MONITORS, forms={form: {"rule": ANY_TAG} for form in (OWN_FORM, OLD_DIALECT)}),
    get("nodes/$node", MONITORS),
    get("nodes/$node/memory", MONITORS),
    get("nodes/$node/memory/relative", MONITORS),

    # Release 0.1.0 listed users for any tag. Its dialect still does, but only the caller.
    get("users", MONITORS, lists=("$user", MONITORING), forms={OLD_DIALECT: {"rule": ANY_TAG, "lists": None}}),
    get("users/without-permissions", ADMINISTRATORS),
    get("users/$user", ADMINISTER),
    get("users/$user/permissions", ADMINISTER, shows="$vhost"),
    get("users/$user/topic-permissions", ADMINISTER, shows="$topic-pattern"),
    *put_and_delete("users/$scratch-user", user(SCRATCH_PASSWORD), ADMINISTRATORS),
    post("users/bulk-delete", {"users": ["$scratch-user"]}, ADMINISTRATORS, needs=(SCRATCH_USER,)),
    get("user-limits", ANY_TAG),
    get("user-limits/$user", MONITOR),
    get("user-limits/$caller", ANY_TAG),
    *put_and_delete("user-limits/$scratch-user/max-channels", {"value": 100}, ADMINISTRATORS, SCRATCH_USER),
    get("permissions", ADMINISTRATORS, lists=("$user", ADMINISTRATOR)),
    get("permissions/$vhost/$user", ADMINISTER),
    *put_and_delete("permissions/$vhost/$scratch-user", ALL, ADMINISTER, SCRATCH_USER),
    get("topic-permissions", ADMINISTRATORS, lists=("$user", ADMINISTRATOR)),
    get("topic-permissions/$vhost/$user", ADMINISTER),
    get("topic-permissions/$vhost/$user/$exchange", ADMINISTER),
    *put_and_delete("topic-permissions/$vhost/$scratch-user", TOPICS, ADMINISTER, SCRATCH_USER),
    delete("topic-permissions/$vhost/$scratch-user/$exchange", ADMINISTER, needs=SCRATCH_TOPICS),

    get("vhosts", ANY_TAG, lists=("$vhost", MONITORING)),
    get("vhosts/$vhost", OBSERVE, shows="$description"),
    get("vhosts/$vhost/permissions", ADMINISTER, shows="$user"),
    get("vhosts/$vhost/topic-permissions", ADMINISTER, shows="$user"),
    get("vhosts/$vhost/connections", OBSERVE),
    get("vhosts/$vhost/channels", OBSERVE),
    *put_and_delete("vhosts/$scratch-vhost", {}, ADMINISTRATORS),
    put("vhosts/$vhost", {"description": "changed"}, ADMINISTER,
        needs=(Request("PUT", "vhosts/$vhost", {"description": "$description"}),)),
    post(PROTECTION, {}, ADMINISTRATORS, needs=(PROTECTED_VHOST, Request("DELETE", PROTECTION))),
    delete(PROTECTION, ADMINISTRATORS, needs=(PROTECTED_VHOST, Request("POST", PROTECTION, {}))),
    post("vhosts/$vhost/start/$node", {}, ADMINISTER),
    get("vhost-limits", ANY_TAG, lists=("$vhost", MONITORING)),
    get("vhost-limits/$vhost", OBSERVE),
    *put_and_delete("vhost-limits/$vhost/max-connections", {"value": 5000}, ADMINISTER),
    put(LIMITS, {"value": {"max-queues": 2000}}, ADMINISTER, needs=(RESTORE_LIMITS,)),
    delete(LIMITS, ADMINISTER, needs=(RESTORE_LIMITS,)),

    get("connections", ANY_TAG),
    get("channels", ANY_TAG),
    get("consumers", ANY_TAG),
    get("consumers/$vhost", OBSERVE),
    get("connections/$connection", MONITOR, shows="$client", refused_as=HIDDEN),
    get("connections/$connection/channels", MONITOR, shows="$user", refused_as=HIDDEN),
    # The connection uses AMQP 0-9-1.
    get("connections/$connection/sessions", MONITOR, success="400", refused_as=HIDDEN),
    get("channels/$connection%20(1)", MONITOR, shows="$tag", refused_as=HIDDEN),
    get("connections/username/$user", MONITOR, shows="$vhost"),
    get("connections/$caller-connection", ANY_TAG, needs=(caller_connects,), per_caller=True),
    delete("connections/$caller-connection", ANY_TAG, needs=(caller_connects,), per_caller=True),
    delete("connections/$scratch-connection", ADMINISTER, needs=SCRATCH_CONNECTION,
           refused_as=Refusal("404", in_vhost(MANAGEMENT - MONITORING, MANAGEMENT - MONITORING))),
    delete("connections/username/$scratch-user", ADMINISTER, needs=SCRATCH_CONNECTION),

    get("exchanges", ANY_TAG, lists=("$exchange", MONITORING)),
    get("exchanges/$vhost", OBSERVE, shows="$exchange"),
    get("exchanges/$vhost/$exchange", OBSERVE),
    get("exchanges/$vhost/$exchange/bindings/source", OBSERVE, shows="$queue"),
    get("exchanges/$vhost/$other-exchange/bindings/destination", OBSERVE, shows="$exchange"),
    *put_and_delete("exchanges/$vhost/$scratch-exchange", DIRECT, USE),
    post("exchanges/$vhost/$exchange/publish", message("$key"), USE, refused_as=REFUSED_PUBLISH),
    post("exchanges/$vhost/amq.default/publish", message("$queue"), USE, refused_as=REFUSED_PUBLISH),
    get("queues", ANY_TAG, lists=("$queue", MONITORING)),
    get("queues?page=1&name=queue", ANY_TAG, lists=("$queue", MONITORING)),
    get("queues/detailed", ANY_TAG, lists=("$queue", MONITORING)),
    get("queues/$vhost", OBSERVE, shows="$queue"),
    get("queues/$vhost/$consumed-queue", OBSERVE),
    get("queues/$vhost/$queue/bindings", OBSERVE, shows="$exchange"),
    *put_and_delete("queues/$vhost/$scratch-queue", DURABLE, USE),
    delete("queues/$vhost/$scratch-queue/contents", USE, needs=(SCRATCH_QUEUE, publish("$scratch-queue"))),
    post("queues/$vhost/$work-queue/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}, USE,
         needs=(publish("$work-queue"),)),
    get("bindings", ANY_TAG, lists=("$key", MONITORING)),
    get("bindings/$vhost", OBSERVE, shows="$key"),
    *bindings("q", "$queue"),
    *bindings("e", "$other-exchange"),

    get("policies", ANY_TAG, lists=("$policy", ADMINISTRATOR)),
    get("policies/$vhost", READ_SETTINGS, shows="$setting-pattern"),
    get("policies/$vhost/$policy", CONFIGURE, shows="$setting-pattern"),
    *put_and_delete("policies/$vhost/$scratch-policy", SCRATCH_POLICY, CONFIGURE),
    get("operator-policies", ANY_TAG, lists=("$operator-policy", ADMINISTRATOR)),
    get("operator-policies/$vhost", READ_SETTINGS, shows="$setting-pattern"),
    get("operator-policies/$vhost/$operator-policy", ADMINISTER, shows="$setting-pattern"),
    *put_and_delete("operator-policies/$vhost/$scratch-policy", SCRATCH_POLICY, ADMINISTER),
    get("parameters", POLICYMAKERS, lists=("$password", ADMINISTRATOR)),
    get("parameters/federation-upstream", POLICYMAKERS, lists=("$setting-exchange", ADMINISTRATOR)),
    get("parameters/federation-upstream/$vhost", CONFIGURE, shows="$password"),
    get("parameters/federation-upstream/$vhost/$upstream", CONFIGURE, shows="$password"),
    *put_and_delete(UPSTREAM, {"value": {"uri": URI}}, CONFIGURE),
    *crossing_links(UPSTREAM, {"from their vhost": {"value": {"uri": THEIR_URI}}}),
    put(SHOVEL, shovel(LOCAL, LOCAL), LINK, needs=(Request("DELETE", SHOVEL),), refused_as=INVALID_LINK),
    delete(SHOVEL, CONFIGURE, needs=(Request("PUT", SHOVEL, shovel(LOCAL, LOCAL)),)),
    *crossing_links(SHOVEL, CROSSING_SHOVELS),
    get("global-parameters", POLICYMAKERS),
    get("global-parameters/example", POLICYMAKERS),
    *put_and_delete("global-parameters/scratch", {"value": 1}, ADMINISTRATORS),

    get("shovels", ANY_TAG, lists=("$shovel", MONITORING)),
    get("shovels/$vhost", OBSERVE, shows="$shovel"),
    get("shovels/vhost/$vhost/$shovel", OBSERVE),
    delete(SHOVEL_ROUTE, CONFIGURE, needs=(Request("PUT", SHOVEL, shovel(LOCAL, LOCAL)),)),
    delete("shovels/vhost/$vhost/$missing-shovel/restart", ADMINISTER, success="404"),
    get("federation-links", ANY_TAG, lists=("$federated-exchange", MONITORING)),
    get("federation-links/$vhost", OBSERVE, shows="$federated-exchange"),
    get("federation-links/state/down", ANY_TAG),
    get("federation-links/$vhost/state/down", OBSERVE),
    delete("federation-links/vhost/$vhost/missing/$node/restart", ADMINISTER, success="404"),

    get("definitions", ADMINISTRATORS, lists=("$hash", ADMINISTRATOR)),
    get("all-configuration", ADMINISTRATORS, lists=("$password", ADMINISTRATOR)),
    get("definitions/$vhost", ADMINISTER, shows="$queue"),
    post("definitions", {"queues": [IMPORTED_QUEUE]}, ADMINISTER, needs=REMOVE_IMPORTED),
    post("definitions/$vhost", {"queues": [IMPORTED_QUEUE]}, ADMINISTER, needs=REMOVE_IMPORTED),
    delete("reset", ADMINISTRATORS),
]

NAMES = ("name",)
SCHEDULED = "exchanges/$vhost/$delayed-exchange/scheduled"
SCRATCH_STREAM = Request("PUT", "stream/super-streams/$vhost/$scratch-stream", {"partitions": 1})
SCRATCH_GROUP = "consumer-groups/$vhost/$scratch-group"
EMPTY_FILE = {"file": "policy.toml", "text": "policy = []"}

WARREN_ONLY = [
    *(get(path, PUBLIC) for path in (
        "/", "/api", "index.html", "openapi.json", "/health", "/health/live", "/health/ready", "/health/stoppable")),
    get("/health/primary?vhost=$vhost", in_vhost(EVERYONE, EVERYONE)),
    # Like RabbitMQ's Prometheus endpoint, the metrics need no login and are labelled with names.
    get("/metrics", PUBLIC, reveals=NAMES),
    get("/metrics/per-object", PUBLIC, reveals=NAMES),
    get("/metrics/detailed?family=queue_coarse_metrics", PUBLIC, reveals=NAMES),
    get("health/checks/reached-target-cluster-size", PUBLIC),
    *(get(f"health/checks/quorum-queues-without-elected-leaders/{scope}{pattern}", ANY_TAG)
      for scope in ("all-vhosts", "vhost/$vhost") for pattern in ("", "/pattern/a")),
    get("health/checks/node-is-quorum-critical", ANY_TAG, success="503", lists=("$vhost", MONITORING)),
    get("health/checks/node-is-mirror-sync-critical", ANY_TAG, success="503", lists=("$vhost", MONITORING)),
    post("login", f"username=$caller&password={CALLER_PASSWORD}", Rule(USERS)),
    delete("login", PUBLIC),

    *put_and_delete("user-limits/$scratch-user", {"max-channels": 100}, ADMINISTRATORS, SCRATCH_USER),
    *put_and_delete("vhost-limits/$vhost", {"max-queues": 1000}, ADMINISTER),

    get("queues?vhost=$vhost", in_vhost(MANAGEMENT, MANAGEMENT)),
    get("vhosts/$vhost/messages/$traced-message", OBSERVE, shows="$traced-queue"),
    get("queues/$vhost/$queue/groups", USE),
    get(SCHEDULED, USE, shows="$scheduled-message"),
    put(f"{SCHEDULED}/$scheduled-message", {"delay": 80_000_000}, USE, refused_as=REFUSED_PUBLISH),
    delete(f"{SCHEDULED}/$cancelled-message", USE, needs=(schedule("$cancelled-message"),), refused_as=REFUSED_PUBLISH),
    post("queues/$vhost/$dead-letters/redrive", {"to": "$work-queue"}, USE, needs=(publish("$dead-letters"),)),
    post("queues/$vhost/$dead-letters/move", {"to": "$work-queue"}, USE, needs=(publish("$dead-letters"),)),
    get("queues/$vhost/$queue/explain", OBSERVE),
    put("queues/$vhost/$scratch-queue/pause", None, USE, needs=(SCRATCH_QUEUE,)),
    delete("queues/$vhost/$scratch-queue/pause", USE, needs=(SCRATCH_QUEUE,)),
    get("queues/$vhost/$queue/messages", USE),
    post("queues/$vhost/$queue/messages/delete", {"ids": ["0-0"]}, USE),
    post("queues/$vhost/$queue/messages/move", {"ids": ["0-0"], "to": "$work-queue"}, USE),
    get("policies/$vhost/$policy/settings", CONFIGURE, shows="$setting-pattern"),
    post("queues/$vhost/$queue/restore?cluster=1&queue=1", None, ADMINISTER),
    post("queues/$vhost/$queue/actions", {"action": "sync"}, ADMINISTER),
    # RabbitMQ has this route since 4.3, so the recording lacks it.
    get("users/guest/queues", ANY_TAG, lists=("$queue", MONITORING)),
    *(get(f"stream/{kind}", ANY_TAG) for kind in ("connections", "publishers", "consumers")),
    *(get(f"stream/{kind}/$vhost", OBSERVE) for kind in ("connections", "publishers", "consumers")),
    get("stream/publishers/$vhost/$queue", OBSERVE),
    # `$connection` is an AMQP connection, and `$queue` is not a stream.
    *(get(f"stream/connections/$vhost/$connection{part}", OBSERVE, success="404") for part in ("", "/publishers", "/consumers")),
    delete("stream/connections/$vhost/$connection", READ_SETTINGS, success="404"),
    get("stream/$vhost/$queue/offsets", OBSERVE, success="404"),
    get("stream/$vhost/$queue/tracking", OBSERVE, success="404"),
    get("stream/super-streams", ANY_TAG, lists=("$super-stream", MONITORING)),
    get("stream/super-streams/$vhost", OBSERVE, shows="$super-stream"),
    put(SCRATCH_STREAM.path, SCRATCH_STREAM.body, USE, needs=(Request("DELETE", SCRATCH_STREAM.path),), creates_once=True),
    delete(SCRATCH_STREAM.path, USE, needs=(Request("DELETE", SCRATCH_STREAM.path), SCRATCH_STREAM)),
    get("mqtt/sessions", ANY_TAG),
    get("mqtt/sessions/$vhost", OBSERVE),
    get("mqtt/sessions/$vhost/$kept-device", MONITOR, shows="$user", refused_as=HIDDEN_IN_VHOST),
    get("mqtt/subscriptions", ANY_TAG),
    get("mqtt/subscriptions/$vhost", OBSERVE),
    get("mqtt/subscriptions/$vhost/$kept-device", OBSERVE),
    get("mqtt/retained", ANY_TAG, lists=("$payload-kept", NOBODY)),
    get("mqtt/retained/$vhost", READ_SETTINGS),
    get("mqtt/retained/$vhost/$payload-kept", USE, shows="$payload"),
    delete("mqtt/sessions/$vhost/$scratch-device", ADMINISTER, needs=(device_connects,), refused_as=HIDDEN_IN_VHOST),
    delete("mqtt/subscriptions/$vhost/$scratch-device?filter=$scratch-filter", ADMINISTER, needs=(device_connects,),
           refused_as=HIDDEN_IN_VHOST),
    delete("mqtt/retained/$vhost?filter=missing", USE),
    get("streams", ANY_TAG, lists=("$super-stream", MONITORING)),
    get("streams/$vhost", OBSERVE, shows="$super-stream"),
    get("streams/$vhost/$super-stream", OBSERVE, shows="$group"),
    get("streams/$vhost/$super-stream/records", USE, shows="$payload"),
    get("consumer-groups", ANY_TAG, lists=("$group", MONITORING)),
    get("consumer-groups/$vhost", OBSERVE, shows="$group"),
    get("consumer-groups/$vhost/$group", OBSERVE, shows="$super-stream"),
    post(f"{SCRATCH_GROUP}/reset", RESET, USE),
    delete(SCRATCH_GROUP, USE, needs=(Request("POST", f"{SCRATCH_GROUP}/reset", RESET),)),
    get("archive", MONITORS),
    # The cluster has no bucket.
    get("archive/plan", ADMINISTRATORS, success="400"),
    *(post(f"archive/{part}", {}, ADMINISTRATORS, success="400") for part in ("contents", "messages")),
    get("backup", ADMINISTRATORS, lists=("$payload", ADMINISTRATOR), reveals=("payload",)),

    post("policies", {"file": "policy.toml", "text": "invalid"}, ADMINISTRATORS, success="400"),
    get("policy-keys", ANY_TAG),
    post("policies/diff", EMPTY_FILE, ANY_TAG, lists=("$policy", ADMINISTRATOR)),
    get("policies/explain?vhost=$vhost&queue=$queue", READ_SETTINGS, shows="$policy"),
    put("policies/primary", {"vhost": "$failover-vhost", "policy": "$failover-policy", "node": "missing"},
        ADMINISTER, success="404"),
    post("policies/$vhost/$policy/diff", None, READ_SETTINGS, shows="$queue"),
    post("operator-policies/$vhost/$operator-policy/diff", None, READ_SETTINGS),
    put(SHOVEL_ROUTE, shovel(LOCAL, LOCAL), LINK, needs=(Request("DELETE", SHOVEL),), refused_as=INVALID_LINK),
    *crossing_links(SHOVEL_ROUTE, CROSSING_SHOVELS),

    get("unwell", ANY_TAG, lists=("$broken-exchange", MONITORING)),
    get("timeline", MONITORS),
    get("incidents", MONITORS),
    delete("incidents/missing", ADMINISTRATORS, success="404"),
    get("queues/rebalance", ANY_TAG),
    get("queues/rebalance?vhost=$vhost", in_vhost(MANAGEMENT, MANAGEMENT)),
    get("nodes/$node/drain", ANY_TAG, lists=("$single-queue-a", MONITORING)),
    put("nodes/missing/drain", None, ADMINISTRATORS, success="404"),
    delete("nodes/$node/drain", ADMINISTRATORS),
    delete("nodes/missing", ADMINISTRATORS, success="404"),
    get("balance", MONITORS),
    get("balance/plan", MONITORS),
    delete("balance/rebalance", ADMINISTRATORS, success="404"),
    post("balance/decommission", {"nodes": ["missing"]}, ADMINISTRATORS, success="404"),
    get("drills", MONITORS),
    get("drills/missing", MONITORS, success="404"),
    post("drills/missing", None, ADMINISTRATORS, success="404"),

    get("sites", ANY_TAG, lists=("$site", MONITORING)),
    get("standby", MONITORS),
    put("standby", {}, ADMINISTRATORS, success="400"),
    delete("standby", ADMINISTRATORS),
    post("standby/take-over", {}, ADMINISTRATORS, success="409"),
    post("standby/give-back", None, ADMINISTRATORS, success="409"),
    put("standby/step-down", {}, ADMINISTRATORS, success="400"),
    delete("standby/step-down", ADMINISTRATORS),
    post("verify", {"vhost": "theirs-vhost", "queues": ["theirs-queue"]}, ADMINISTRATORS),
    post("standby/changes", None, ADMINISTRATORS, success="400"),
    post("standby/definitions", None, ADMINISTRATORS, success="400"),

    *(get(f"local/{path}", NODES_ONLY) for path in (
        "clients?kind=connections&of=all", "exchanges", "queues", "node", "timeline", "reach", "links", "standby", "bypassed",
        "traces?vhost=theirs-vhost&id=theirs-traced-message",
        "connection-names?numbers=" + ",".join(map(str, range(20))),
        "scheduled?vhost=$vhost&exchange=$delayed-exchange", "groups?vhost=$vhost&name=$queue", "consumer-groups",
        "consumer-group-topics", "mqtt-subscriptions", "incidents",
        "brought?vhost=theirs-vhost&name=theirs-queue&cluster=1&queue=1")),
    delete("local/clients?user=missing", NODES_ONLY),
    delete("local/incidents/missing", NODES_ONLY),
    delete("local/links?kind=shovel&vhost=theirs-vhost&name=missing", NODES_ONLY),
    post("local/backup", {"queues": [], "hold": 0}, NODES_ONLY),
    post("local/verify", {"state": {"queue": 1, "at": None}}, NODES_ONLY),
    post("local/messages", None, NODES_ONLY),
    post("local/standby/changes", None, NODES_ONLY),
]

# These affect all tenants when they are allowed, so they run after everything else.
LAST_SHARED = [post("rebalance/queues", {}, ADMINISTRATORS)]
LAST_WARREN_ONLY = [
    post("queues/rebalance", None, ADMINISTRATORS),
    post("balance/rebalance", {}, ADMINISTRATORS),
    put("sites/$site/lost", None, ADMINISTRATORS),
    delete("sites/missing/lost", ADMINISTRATORS, success="404"),
    delete("sites/drain", ADMINISTRATORS),
    put("sites/drain", None, ADMINISTRATORS),
]
