"""Two tenants with one of everything, and snapshots of their state.

In requests, `$queue` stands for `ours-queue` or `theirs-queue`, depending on the tenant. The word after the tenant
determines who may see a name: see `rules.readers`.
"""

import base64
import hashlib
import re
import urllib.parse

from tests.authorization.api import GUEST, Endpoint, Request
from tests.authorization.devices import leave_session
from tests.authorization.rules import CALLER_PASSWORD, CALLERS, OURS, THEIRS
from tests.conformance.client import Connection
from tests.support.cluster import eventually

ALL = {"configure": ".*", "write": ".*", "read": ".*"}
TOPICS = {"exchange": "$exchange", "write": "^$topic-pattern", "read": ".*"}
DURABLE = {"durable": True}
DIRECT = {"type": "direct", "durable": True}
# The pattern is the only part of a policy that queue statistics do not repeat.
POLICY = {"pattern": "^$queue|$setting-pattern", "apply-to": "queues", "definition": {"max-length": 10_000}}
URI = "amqp://$user:$password@127.0.0.1:$port/$vhost"
COUNTED_QUEUES = ("$queue", "$scratch-queue", "$dead-letters")

# Features that only a policy file can enable. The peer site is this cluster, with a vhost that does not exist.
POLICY_FILE = """
[[policy]]
name = "$traced-policy"
vhost = "$vhost"
pattern = "^$traced-queue"
trace = true

[[policy]]
name = "$failover-policy"
vhost = "$failover-vhost"
pattern = ".*"
mode = "primary-backup"
primary-backup = { nodes = ["node-1", "node-2"] }

[[policy]]
name = "$sites-policy"
vhost = "$vhost"
pattern = "^$shared-exchange"
apply-to = "exchanges"
mode = "multi-active"
multi-active = { scope = "exchange", sites = [
    { name = "warren", uri = ["amqp://$user:$password@127.0.0.1:$port/$vhost"] },
    { name = "$site", uri = ["amqp://$user:$password@127.0.0.1:$port/$missing-vhost"] },
] }
"""
# Each node has the only replica of one queue, which its health checks and its drain status then name.
NODES = {"a": "node-1", "b": "node-2", "c": "node-3"}
POLICY_FILE += "".join(f"""
[[policy]]
name = "$single-policy-{letter}"
vhost = "$vhost"
pattern = "^$single-queue-{letter}"
mode = "mirror"
mirror = {{ replicas = ["{node}"], min-in-sync = 1 }}
""" for letter, node in NODES.items())


def password_hash(password: str) -> str:
    """RabbitMQ's salted SHA-256, which is much faster to check than Warren's own hash."""
    salt = b"salt"
    return base64.b64encode(salt + hashlib.sha256(salt + password.encode()).digest()).decode()


def user(password: str, tags: tuple[str, ...] = ()) -> dict:
    return {"password_hash": password_hash(password), "hashing_algorithm": "rabbit_password_hashing_sha256",
            "tags": ",".join(tags)}


def message(routing_key: str, **properties) -> dict:
    return {"routing_key": routing_key, "payload": "$payload", "payload_encoding": "string", "properties": properties}


def publish(queue: str, **properties) -> Request:
    return Request("POST", "exchanges/$vhost/amq.default/publish", message(queue, **properties))


def schedule(message_id: str) -> Request:
    body = message("$key", message_id=message_id, headers={"x-delay": 86_400_000})
    return Request("POST", "exchanges/$vhost/$delayed-exchange/publish", body)


def put(path: str, body: object) -> Request:
    return Request("PUT", path, body)


def shovel(source: str | list[str], destination: str) -> dict:
    return {"value": {"src-uri": source, "src-queue": "$shovel-source",
                      "dest-uri": destination, "dest-queue": "$shovel-target"}}


def federate(name: str, upstream: dict) -> list[Request]:
    policy = {"pattern": f"^{name}-exchange", "apply-to": "exchanges",
              "definition": {"federation-upstream": f"{name}-upstream"}}
    return [
        put(f"parameters/federation-upstream/$vhost/{name}-upstream", {"value": upstream}),
        put(f"policies/$vhost/{name}-policy", policy),
        put(f"exchanges/$vhost/{name}-exchange", DIRECT),
    ]


GLOBAL_PARAMETER = put("global-parameters/example", {"value": 1})

OBJECTS = [
    put("permissions/$vhost/guest", ALL),
    put("permissions/$vhost/$user", ALL),
    put("topic-permissions/$vhost/$user", TOPICS),
    put("user-limits/$user/max-channels", {"value": 1000}),
    put("vhost-limits/$vhost/max-queues", {"value": 1000}),
    put("policies/$vhost/$policy", POLICY),
    put("operator-policies/$vhost/$operator-policy", POLICY),
    *(put(f"queues/$vhost/${name}", DURABLE) for name in (
        "queue", "consumed-queue", "work-queue", "dead-letters", "shovel-source", "shovel-target")),
    # All led by one node, so that a rebalance has queues to move.
    *(put(f"queues/$vhost/$local-queue-{letter}", DURABLE | {"arguments": {"x-queue-leader-locator": "client-local"}})
      for letter in "abcdef"),
    put("exchanges/$vhost/$exchange", {"type": "topic", "durable": True}),
    put("exchanges/$vhost/$other-exchange", DIRECT),
    Request("POST", "bindings/$vhost/e/$exchange/q/$queue", {"routing_key": "$key"}),
    Request("POST", "bindings/$vhost/e/$exchange/e/$other-exchange", {"routing_key": "$key"}),
    publish("$queue"),
    publish("$dead-letters"),
    put("parameters/shovel/$vhost/$shovel", shovel(URI, URI)),
    put("parameters/federation-upstream/$vhost/$upstream", {"value": {"uri": URI, "exchange": "$setting-exchange"}}),
    *federate("$federated", {"uri": URI, "exchange": "$other-exchange"}),
    *federate("$broken", {"uri": URI.replace("$vhost", "$missing-vhost"), "reconnect-delay": 3600}),
]

RESET = {"to": "earliest", "topic": "$super-stream"}

WARREN_OBJECTS = [
    put("queues/$vhost/$traced-queue", DURABLE),
    *(put(f"queues/$vhost/$single-queue-{letter}", DURABLE) for letter in NODES),
    put("exchanges/$vhost/$shared-exchange", DIRECT),
    put("exchanges/$vhost/$delayed-exchange",
        {"type": "x-delayed-message", "durable": True, "arguments": {"x-delayed-type": "direct"}}),
    schedule("$scheduled-message"),
    publish("$traced-queue", message_id="$traced-message"),
    put("stream/super-streams/$vhost/$super-stream", {"partitions": 1}),
    Request("POST", "exchanges/$vhost/$super-stream/publish", message("0")),
    Request("POST", "consumer-groups/$vhost/$group/reset", RESET),
]


class Tenant:
    """One vhost with its objects, its user and that user's connections."""

    def __init__(self, name: str, amqp: tuple[str, int]):
        self.name = name
        self.amqp = amqp
        # The placeholders that do not stand for a name with the tenant's prefix.
        self.values = {"port": str(amqp[1])}
        self.connections: dict[str, Connection] = {}

    def fill(self, template):
        """Replaces the placeholders in a text, or in all texts of a request or a JSON value."""
        match template:
            case str():
                return re.sub(r"\$([a-z-]+)", lambda found: self.values.get(found[1], f"{self.name}-{found[1]}"),
                              template)
            case Request(method, path, body):
                return Request(method, self.fill(path), self.fill(body))
            case dict():
                return {key: self.fill(value) for key, value in template.items()}
            case list():
                return [self.fill(value) for value in template]
        return template

    def connect(self, endpoint: Endpoint, placeholder: str, login: tuple[str, str]) -> Connection:
        """Opens a connection. `$placeholder` then stands for the broker's name of it."""
        if previous := self.connections.pop(placeholder, None):
            previous.drop()
        connection = open_connection(self.amqp, login, self.fill("$vhost"), {"connection_name": self.fill("$client")})
        name = "{}:{} -> {}:{}".format(*connection.socket.getsockname(), *self.amqp)
        self.connections[placeholder] = connection
        self.values[placeholder] = urllib.parse.quote(name)
        eventually(f"listing {name}", lambda: endpoint.get(f"connections/{self.values[placeholder]}"))
        return connection


def open_connection(address: tuple[str, int], login: tuple[str, str], vhost: str, properties=None) -> Connection:
    """A connection that stays open for the whole run."""
    connection = Connection(address)
    connection.over = float("inf")
    reply = connection.open(*login, vhost, properties=properties)
    if reply.name != "connection.open-ok":
        raise OSError(f"{login[0]} cannot connect to {vhost}: {reply.plain()}")
    return connection


class Tenants:
    """Both tenants and all callers, in a broker that had only its defaults."""

    def __init__(self, endpoints: list[Endpoint], is_warren: bool):
        self.is_warren = is_warren
        self.latest = first = endpoints[0]
        self.by_name = {name: Tenant(name, first.amqp) for name in (OURS, THEIRS)}
        self.administer(first, [put("vhosts/$vhost", {"description": "$description"})])
        if is_warren:
            self.administer(first, [put("vhosts/$failover-vhost", {})])
            text = "".join(tenant.fill(POLICY_FILE) for tenant in self)
            first.administer(Request("POST", "policies", {"file": "policy.toml", "text": text}))
        first.administer(GLOBAL_PARAMETER)
        for caller in CALLERS:
            first.administer(put(f"users/{caller.name}", user(CALLER_PASSWORD, caller.tags)))
            patterns = dict.fromkeys(ALL, "^$") if caller.restricted else ALL
            first.administer(put(f"permissions/{OURS}-vhost/{caller.name}", patterns))
        for tenant in self:
            first.administer(put(tenant.fill("users/$user"), user(tenant.fill("$password"))))
        self.administer(first, OBJECTS + (WARREN_OBJECTS if is_warren else []))
        self.observers = {}
        for tenant in self:
            connection = tenant.connect(first, "connection", (tenant.fill("$user"), tenant.fill("$password")))
            consumer = tenant.fill({"queue": "$consumed-queue", "consumer_tag": "$tag"})
            connection.channel().call("basic.consume", **consumer)
            eventually("listing the channel", lambda: first.get(tenant.fill("connections/$connection/channels")))
            self.observers[tenant.name] = open_connection(first.amqp, GUEST, tenant.fill("$vhost"))
            if is_warren:
                leave_session(first, tenant, "kept")
            tenant.values["node"] = first.get("nodes")[0]["name"]
            for endpoint in endpoints:
                self.await_links(endpoint, tenant)

    def __iter__(self):
        return iter(self.by_name.values())

    def catch_up(self, endpoint: Endpoint) -> None:
        """A node confirms a change only after it has applied all earlier ones, including those made at other nodes."""
        if endpoint is not self.latest:
            endpoint.administer(GLOBAL_PARAMETER)
            self.latest = endpoint

    def administer(self, endpoint: Endpoint, requests: list[Request]) -> None:
        for tenant in self:
            for request in requests:
                endpoint.administer(tenant.fill(request))

    @staticmethod
    def await_links(endpoint: Endpoint, tenant: Tenant) -> None:
        def running(path: str, state: str) -> list[dict]:
            return [link for link in endpoint.get(tenant.fill(path)) if link[state] in ("running", "idle")]

        eventually("running the shovel", lambda: running("shovels/$vhost", "state"))
        links = eventually("running the federation link", lambda: running("federation-links/$vhost", "status"))
        tenant.values["link"] = links[0]["id"]

    def snapshot(self, endpoint: Endpoint) -> set[str]:
        """One line for each definition, limit, message count, scheduled message and connection."""
        definitions = endpoint.get("definitions") | {"user-limits": endpoint.get("user-limits")}
        # A warning is not state, and summarizes the definitions of both tenants.
        definitions.pop("warren_warnings", None)
        state = {f"{kind}: {row}"
                 for kind, rows in definitions.items() if isinstance(rows, list) for row in rows}
        queues = {(queue["vhost"], queue["name"]) for queue in definitions["queues"]}
        connections = {row["name"] for row in endpoint.get("connections?columns=name")}
        for tenant in self:
            channel = self.observers[tenant.name].channel()
            for queue in tenant.fill(list(COUNTED_QUEUES)):
                if (tenant.fill("$vhost"), queue) in queues:
                    count = channel.call("queue.declare", queue=queue, passive=True).arguments.get("message_count")
                    state.add(f"messages in {queue}: {count}")
            channel.call("channel.close")
            self.observers[tenant.name].channels = 0
            scheduled = endpoint.get(tenant.fill("exchanges/$vhost/$delayed-exchange/scheduled"))["messages"]
            state |= {f"scheduled: {row['id']} at {row['due']}" for row in scheduled}
            state |= {f"open: {tenant.name}-{placeholder}" for placeholder in ("connection", "scratch-connection")
                      if urllib.parse.unquote(tenant.values.get(placeholder, "")) in connections}
        # Links declare their internal queues whenever they reconnect.
        return {line for line in state if "'federation: " not in line}
