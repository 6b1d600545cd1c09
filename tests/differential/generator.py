"""Generates a program from a seed.

Each program uses a random subset of `FEATURES`. The generator avoids the differences that depend only on a program's text, and
`guards.py` avoids those that depend on the state of the queues. A comment that begins with "Avoids" quotes or names an entry of
docs/reference/compatibility.md or of a page that it links to. One that begins with "Race" names an outcome that neither broker defines.

Clients publish to the queues `q0` to `q2` and the stream `s0`. The queue `qN` sends its dead letters to `dN`.
"""

import random
from collections.abc import Callable, Iterable
from typing import Any

from tests.differential.program import BODY_SIZE, LONG_TTL, OTHER_PROTOCOLS, SHORT_TTL, Program, Step, Table

# The share of the programs that draw each feature, before `CONFLICTS` removes some.
FEATURES = {
    "classic": 0.7, "quorum": 0.55, "stream": 0.08, "non-durable": 0.25, "exclusive": 0.12, "auto-delete": 0.15,
    "exchanges": 0.4, "exchange-bindings": 0.4, "alternate": 0.3, "cc": 0.25, "properties": 0.3,
    "max-length": 0.65, "max-bytes": 0.3, "sizes": 0.6, "reject-publish": 0.5, "delivery-limit": 0.35,
    "ttl-long": 0.2, "ttl-0": 0.08, "ttl-short": 0.14, "expiration-short": 0.07,
    "dead-letter": 0.6, "at-least-once": 0.2, "retry-loop": 0.1, "priority": 0.25, "single-active": 0.2,
    "policy": 0.5, "operator-policy": 0.25, "foreign-keys": 0.5,
    "tx": 0.12, "get": 0.7, "recover": 0.25, "purge": 0.2, "close": 0.5, "delete": 0.2, "mistakes": 0.2, "burst": 0.7,
    "stomp": 0.15, "amqp10": 0.15, "mqtt": 0.12, "faults": 0.12,
}

# The first feature removes the others from a program. Earlier rows take precedence.
CONFLICTS: list[tuple[str, set[str]]] = [
    # Race: a failover takes an unknown part of a TTL.
    ("faults", {"ttl-0", "ttl-short", "expiration-short"}),
    # Race: a message that passes through a loop competes with those that its arrival has displaced.
    ("retry-loop", {"max-length", "max-bytes", "ttl-0", "expiration-short", "policy", "operator-policy", "delete", "auto-delete"}),
    # STOMP has no `x-death`, by which the guards tell the rounds of a loop apart.
    ("retry-loop", {"stomp"}),
    # Avoids "expires a message on time, even behind other messages": all messages of a queue get the same TTL and priority.
    ("ttl-short", {"ttl-0", "expiration-short", "priority"}),
    ("expiration-short", {"ttl-0", "priority"}),
    # Race: a quorum queue of RabbitMQ keeps a message with a TTL of 0 for a millisecond, in which it counts towards the limits.
    ("ttl-0", {"priority", "max-length", "max-bytes"}),
    # Avoids `order/queue_deleted_before_the_commit`.
    ("tx", {"delete", "auto-delete", "exclusive"}),
    # Avoids "messages that arrive together are delivered and dropped by priority".
    ("tx", {"priority"}),
]

KEYS = ["a", "b", "a.b", "a.b.c", ""]
PATTERNS = ["a", "b", "a.*", "#", "a.#", "*.b", "#.c", "*", "*.#", ""]
PROPERTIES = {"content_type": "text/plain", "content_encoding": "utf-8", "correlation_id": "c", "reply_to": "r", "message_id": "i",
              "timestamp": 1_700_000_000, "type": "t", "user_id": "guest", "app_id": "a"}
# Policy keys that at least one queue type lacks.
FOREIGN_KEYS = [("max-age", "7D"), ("queue-mode", "lazy"), ("delivery-limit", 5), ("dead-letter-strategy", "at-most-once"),
                ("stream-max-segment-size-bytes", 1_000_000), ("max-in-memory-length", 10), ("queue-version", 2)]
INVALID_KEYS = [("expires", 0), ("max-length", -1), ("message-ttl", -1), ("overflow", "drop-tail"), ("max-length-bytes", -1)]
# A binding without arguments makes each of these route every message to its target.
DEAD_LETTER_EXCHANGES = {"d0": "amq.fanout", "d1": "amq.headers"}
CHANNELS = ["a1", "a2", "b1"]
# The number of random actions between the declarations and the final reads.
LENGTH = 40
# All actions between two `expire` steps must fit into the short TTL.
ACTIONS_PER_TTL = 8


def generate(seed: int, forced: Iterable[str] = (), excluded: Iterable[str] = ()) -> Program:
    """The program of a seed. It changes with this file, so keep the replay file of a failure."""
    return Generator(seed, set(forced), set(excluded)).program()


class Generator:
    """Builds one program."""

    def __init__(self, seed: int, forced: set[str], excluded: set[str]) -> None:
        self.seed = seed
        self.random = random.Random(seed)
        self.features = self.choose_features(forced, excluded)
        self.steps: list[Step] = []
        kinds = sorted(self.features & {"classic", "quorum"})
        self.work_queues = [f"q{number}" for number in range(self.pick(1, 1, 2, 2, 3))]
        self.kinds = {name: self.pick(*kinds) for name in self.work_queues}
        # The target of each queue that may have dead letters.
        self.targets: dict[str, str] = {}
        if self.uses("dead-letter", "retry-loop"):
            for name in self.work_queues[:2]:
                self.targets[name] = name.replace("q", "d")
                self.kinds[self.targets[name]] = self.pick("classic", *kinds)
        if self.uses("stream"):
            self.kinds["s0"] = "stream"
        self.routable = [name for name in self.kinds if name not in self.targets.values()]
        self.declarations = {name: self.declaration(name) for name in self.kinds}
        self.exchanges = {f"x{number}": self.pick("direct", "fanout", "topic", "headers")
                          for number in range(self.pick(1, 2, 3) if self.uses("exchanges") else 0)}
        self.bindings: list[Step] = []

    def choose_features(self, forced: set[str], excluded: set[str]) -> set[str]:
        features = {name for name, share in FEATURES.items() if self.random.random() < share}
        features = (features | forced) - excluded
        if not features & {"classic", "quorum"}:
            features.add("quorum" if "classic" in excluded else "classic")
        for feature, others in CONFLICTS:
            if feature in features:
                features -= {feature} if others & forced and feature not in forced else others
        if "quorum" in features and features & {"reject-publish", "at-least-once"}:
            # Avoids "a quorum queue overshoots its limit": the guard must know the queue's bytes, and the size of each burst.
            features -= {"sizes", "tx", "amqp10"} if "max-bytes" in features else {"sizes", "tx"}
        return features

    def uses(self, *features: str) -> bool:
        return not self.features.isdisjoint(features)

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def sometimes(self, feature: str, share: float = 0.5) -> bool:
        return feature in self.features and self.chance(share)

    def pick(self, *choices: Any) -> Any:
        return self.random.choice(choices)

    def add(self, operation: str, client: str, **arguments: Any) -> None:
        self.steps.append(Step(operation, client, arguments))

    def manage(self, operation: str, **arguments: Any) -> None:
        """Adds a step on a channel without consumers, which an error can close without further effects."""
        self.add(operation, self.pick("a0", "a0", "b0"), **arguments)

    def any_queue(self) -> str:
        return "missing" if self.sometimes("mistakes", 0.04) else self.pick(*self.kinds, *self.work_queues)

    def any_client(self) -> str:
        others = [name for name in OTHER_PROTOCOLS if self.uses(name)]
        return self.pick(*others) if others and self.chance(0.4) else self.pick(*CHANNELS)

    # Queues and policies

    def length_limits(self, share: float) -> Table:
        limits: Table = {}
        if self.sometimes("max-length", share):
            limits["max-length"] = self.pick(0, 1, 2, 2, 3, 5, 10)
        if self.sometimes("max-bytes", share):
            limits["max-length-bytes"] = self.pick(0, 10, 25, 40, 60)
        return limits

    def limits(self, kind: str, share: float) -> Table:
        """Policy keys for a type of queue. With the prefix `x-`, they are arguments."""
        limits = self.length_limits(share)
        for feature, ttl in (("ttl-long", LONG_TTL), ("ttl-0", 0), ("ttl-short", SHORT_TTL)):
            if self.sometimes(feature, share) and not self.uses("retry-loop"):
                limits["message-ttl"] = ttl
        if self.sometimes("ttl-long", 0.2):
            limits["expires"] = LONG_TTL
        if self.sometimes("reject-publish", share):
            # Avoids "`reject-publish-dlx` also works on quorum queues".
            with_dead_letters = ["reject-publish-dlx"] if kind == "classic" else []
            # Avoids "`at-least-once` does not require `reject-publish`".
            dropping = [] if self.uses("at-least-once") else ["drop-head"]
            limits["overflow"] = self.pick("reject-publish", "reject-publish", *with_dead_letters, *dropping)
        if kind == "quorum" and self.sometimes("delivery-limit", 0.7):
            # A program is too short for the 20 returns of `quorum/default_delivery_limit`.
            limits["delivery-limit"] = self.pick(0, 1, 1, 2, -1)
        return limits

    def dead_lettering(self, queue: str) -> Table:
        """Race: the order of dead letters from several sources. Each queue therefore has a target of its own."""
        target = self.targets[queue]
        keys = self.pick({"dead-letter-exchange": "", "dead-letter-routing-key": target},
                         {"dead-letter-exchange": DEAD_LETTER_EXCHANGES[target], "dead-letter-routing-key": "dead"},
                         {"dead-letter-exchange": DEAD_LETTER_EXCHANGES[target]})
        if self.kinds[queue] == "quorum" and self.sometimes("at-least-once", 0.7):
            keys |= {"dead-letter-strategy": "at-least-once", "overflow": "reject-publish"}
        return keys

    def queue_keys(self, name: str) -> Table:
        if name in self.work_queues:
            keys = self.limits(self.kinds[name], 0.6)
            if name in self.targets and (self.chance(0.8) or not self.uses("policy")):
                keys |= self.dead_lettering(name)
            return keys
        if self.kinds[name] == "stream":
            return {}
        if self.uses("retry-loop"):
            delay = {"message-ttl": SHORT_TTL} if self.uses("ttl-short") else {}
            return {"dead-letter-exchange": "", "dead-letter-routing-key": name.replace("d", "q")} | delay
        # Avoids "dead letters always wait for a full target": a target never rejects publishes.
        return self.length_limits(0.2)

    def declaration(self, name: str) -> Table:
        kind = self.kinds[name]
        arguments = {"x-queue-type": kind} | {f"x-{key}": value for key, value in self.queue_keys(name).items()}
        # Race: dead letters that arrive together can overtake each other in a target with priorities.
        if kind == "classic" and name in self.work_queues and self.sometimes("priority", 0.7):
            arguments["x-max-priority"] = self.pick(1, 3, 9)
        if kind != "stream" and self.sometimes("single-active"):
            arguments["x-single-active-consumer"] = True
        declaration = {"queue": name, "durable": True, "arguments": arguments}
        if kind == "classic":
            declaration["durable"] = not self.sometimes("non-durable", 0.7)
        if kind == "classic" and name in self.work_queues:
            declaration["exclusive"] = self.sometimes("exclusive", 0.4)
            declaration["auto_delete"] = self.sometimes("auto-delete")
        return declaration

    def declare_queue(self, name: str) -> None:
        self.add("queue.declare", "a0", **self.declarations[name])

    def redeclare_queue(self) -> None:
        name = self.pick(*self.work_queues)
        self.declare_queue(name)
        if self.sometimes("mistakes"):
            declaration = self.declarations[name]
            other_limit = declaration["arguments"] | {"x-max-length": 1000}
            self.manage("queue.declare", **declaration | self.pick({"arguments": other_limit}, {"durable": not declaration["durable"]}))

    def delete_queue(self) -> None:
        """Race: RabbitMQ retries a dead letter for a missing target after minutes. Targets are therefore never deleted."""
        name = self.pick(*self.work_queues)
        self.manage("queue.delete", queue=name, **self.pick({}, {}, {"if_empty": True}, {"if_unused": True}))
        if self.chance(0.85):
            self.declare_queue(name)

    def policy(self) -> None:
        is_operator = self.sometimes("operator-policy") or not self.uses("policy")
        queue = self.pick(*self.work_queues)
        kind = self.kinds[queue]
        # No pattern matches a stream. Avoids "a stream's retention is exact, not by segment".
        pattern = self.pick(f"^{queue}$", f"^{queue}$", "^q", "^q[01]")
        definition = self.limits(kind, 0.65)
        if definition.get("overflow") == "reject-publish-dlx":
            pattern = f"^{queue}$"
        if pattern == f"^{queue}$" and queue in self.targets and not is_operator and self.chance(0.5):
            definition |= self.dead_lettering(queue)
        if self.sometimes("mqtt", 0.4):
            pattern = "^mqtt-"
            definition = self.length_limits(0.8)
        if self.sometimes("foreign-keys", 0.4):
            key, value = self.pick(*FOREIGN_KEYS)
            definition.setdefault(key, value)
        if self.sometimes("mistakes", 0.2):
            definition.update([self.pick(*INVALID_KEYS)])
        # Race: two policies with the same priority. The priority is therefore part of the name.
        priority = self.pick(0, 0, 1, 2)
        apply_to = self.pick("queues", "queues", f"{kind}_queues", "classic_queues", "quorum_queues", "queues" if is_operator else "all")
        body = {"pattern": pattern, "apply-to": apply_to, "priority": priority, "definition": definition}
        route = "operator-policies" if is_operator else "policies"
        self.add("policy", "a0", route=route, name=f"p{priority}", body=body if definition and self.chance(0.85) else None)

    # Routing

    def declare_exchange(self, name: str) -> None:
        arguments = {"alternate-exchange": self.pick(*self.exchanges)} if self.sometimes("alternate") else {}
        self.manage("exchange.declare", exchange=name, type=self.exchanges[name], durable=not self.sometimes("non-durable"),
                    auto_delete=self.sometimes("auto-delete", 0.3), internal=self.sometimes("mistakes", 0.1), arguments=arguments)

    def delete_exchange(self) -> None:
        name = self.pick(*self.exchanges)
        self.manage("exchange.delete", exchange=name, if_unused=self.chance(0.2))
        self.declare_exchange(name)

    def headers(self) -> Table:
        # Avoids STOMP's "boolean headers are delivered as text".
        values = ["1", "1", "2", 1] if self.uses("stomp") else ["1", "1", "2", 1, True]
        return {name: self.pick(*values) for name in ("h", "i", "x-j") if self.chance(0.45)}

    def bind(self) -> None:
        source = self.pick(*self.exchanges, *["amq.topic"] * self.uses("mqtt"))
        kind = self.exchanges.get(source, "topic")
        binding: Table = {"routing_key": self.pick(*(PATTERNS if kind == "topic" else KEYS[:3]))}
        if kind == "headers":
            binding["arguments"] = self.headers() | {"x-match": self.pick("all", "any", "any", "all-with-x", "any-with-x")}
        if self.exchanges and self.sometimes("exchange-bindings", 0.3):
            self.manage("exchange.bind", source=source, destination=self.pick(*self.exchanges), **binding)
        else:
            self.manage("queue.bind", exchange=source, queue=self.pick(*self.routable), **binding)
        self.bindings.append(self.steps[-1])

    def unbind(self) -> None:
        binding = self.pick(*self.bindings)
        self.steps.append(binding._replace(operation=binding.operation.replace("bind", "unbind")))

    # Messages

    def properties(self, exchange: str) -> Table:
        # Race: RabbitMQ acknowledges a transient message for an MQTT subscriber itself, while the next ones arrive.
        properties: Table = {"delivery_mode": 2 if self.uses("mqtt") else self.pick(1, 2, 2)}
        if self.uses("stomp"):
            # Avoids STOMP's "delivery mode 1".
            properties["delivery_mode"] = 2
        headers = self.headers() if self.exchanges.get(exchange) == "headers" or self.sometimes("properties", 0.3) else {}
        # Avoids `deadletter/with_cc_and_a_key_of_its_own`, and "keys in `CC` and `BCC` do not apply to MQTT subscriptions".
        if not self.targets and exchange != "amq.topic":
            for name in ("CC", "BCC"):
                if self.sometimes("cc", 0.4):
                    headers[name] = [self.pick(*(KEYS if exchange else self.routable))]
        if headers:
            properties["headers"] = headers
        if self.sometimes("priority", 0.6):
            # Avoids `quorum/returned_before_high_priority`, and the phase in which a quorum queue alternates between priorities.
            properties["priority"] = self.pick(0, 1, 2, 4) if "quorum" in self.kinds.values() else self.pick(0, 1, 2, 5, 9, 200)
        if self.uses("expiration-short"):
            properties["expiration"] = SHORT_TTL
        elif self.sometimes("ttl-long", 0.3):
            properties["expiration"] = LONG_TTL
        if self.sometimes("properties"):
            properties.update(self.random.sample(sorted(PROPERTIES.items()), 3))
        return properties

    def publisher(self) -> str:
        client = self.any_client()
        # Only AMQP 0-9-1 publishers set an expiration.
        return self.pick(*CHANNELS) if self.uses("expiration-short") or self.chance(0.4) else client

    def publish(self) -> None:
        client = self.publisher()
        exchange = self.pick("", *self.exchanges)
        key = self.pick(*(KEYS if exchange else self.routable))
        if client == "mqtt" or self.sometimes("mqtt", 0.4):
            # Avoids "an empty routing key matches no MQTT subscription".
            exchange = "amq.topic"
            key = self.pick(*KEYS[:-1])
        message = {"exchange": exchange, "routing_key": key, "body": f"m{len(self.steps)}", "count": 1}
        if client in OTHER_PROTOCOLS:
            self.add("publish", client, **message)
            return
        if self.sometimes("burst"):
            message["count"] = self.pick(2, 3, 3, 6, 6, 20)
        if self.uses("max-bytes") and self.sometimes("sizes"):
            message["size"] = BODY_SIZE + self.pick(5, 15)
        if self.sometimes("mistakes", 0.04):
            message["exchange"] = "missing"
        self.add("publish", client, mandatory=self.chance(0.4), properties=self.properties(exchange), **message)

    def consume(self) -> None:
        client = self.any_client()
        queue = self.any_queue()
        consumer: Table = {"tag": f"c{len(self.steps)}", "prefetch": self.pick(1, 1, 2, 3, 0)}
        if client == "mqtt":
            self.add("consume", client, filter=self.pick("#", "a/#", "+", "a/+"), **consumer)
            return
        if self.kinds.get(queue) == "stream":
            client = self.pick(*CHANNELS)
            consumer |= {"prefetch": self.pick(1, 3, 100), "offset": self.pick("first", "next", 0)}
        else:
            consumer["priority"] = self.pick(0, 0, 0, -1, 1, 5)
        if client in CHANNELS and "offset" not in consumer:
            consumer["exclusive"] = self.sometimes("exclusive", 0.2)
            if self.chance(0.15):
                # Race: RabbitMQ applies a prefetch count to such a consumer of a quorum queue, and refills it later.
                consumer |= {"no_ack": True, "prefetch": 0}
        self.add("consume", client, queue=queue, **consumer)

    def get(self) -> None:
        self.add("get", self.pick(*CHANNELS), queue=self.any_queue(), no_ack=self.chance(0.15))

    def settle(self) -> None:
        """`pick` selects one of the deliveries that the clients hold at that time, and with it the client."""
        self.add("settle", "a1", pick=self.pick(0, 0, 0, 1, 2, 3, -1), outcome=self.pick("ack", "requeue", "requeue", "reject"),
                 multiple=self.chance(0.3), nack=self.chance(0.6), commit=self.chance(0.7))

    def close(self) -> None:
        client = self.pick(self.any_client(), self.any_client(), "a", "b")
        self.add("close", client, abruptly=client not in CHANNELS and self.chance(0.4))
        for channel in CHANNELS:
            if channel.startswith(client):
                self.select_mode(channel)

    def select_mode(self, channel: str) -> None:
        if channel == "a2" and self.uses("tx"):
            self.add("tx.select", channel)
        elif self.chance(0.7):
            self.add("confirm.select", channel)

    # The program

    def set_up(self) -> None:
        has_policies = self.uses("policy", "operator-policy")
        if has_policies and self.chance(0.5):
            self.policy()
        for name in self.exchanges:
            self.declare_exchange(name)
        for target in self.targets.values():
            self.declare_queue(target)
            self.add("queue.bind", "a0", exchange=DEAD_LETTER_EXCHANGES[target], queue=target)
        for name in self.routable:
            self.declare_queue(name)
        for _ in range(2 * len(self.exchanges) + self.uses("mqtt")):
            self.bind()
        for channel in CHANNELS:
            self.select_mode(channel)
        if self.chance(0.5):
            self.consume()

    def actions(self) -> dict[Callable[[], None], float]:
        """The weight of each action."""
        return {
            self.publish: 26,
            self.settle: 24,
            self.consume: 9,
            self.get: 10 * self.uses("get"),
            lambda: self.add("cancel", "a1", pick=self.pick(0, 1, 2)): 3,
            self.close: 4 * self.uses("close"),
            lambda: self.add("basic.recover", self.pick(*CHANNELS), requeue=True): 4 * self.uses("recover"),
            lambda: self.add(self.pick("tx.commit", "tx.commit", "tx.rollback"), "a2"): 10 * self.uses("tx"),
            lambda: self.manage("queue.purge", queue=self.any_queue()): 2 * self.uses("purge"),
            self.redeclare_queue: 3 * self.uses("auto-delete", "exclusive", "mistakes"),
            self.delete_queue: 2 * self.uses("delete"),
            self.policy: 7 * self.uses("policy", "operator-policy"),
            self.bind: 2 * bool(self.bindings),
            self.unbind: bool(self.bindings),
            self.delete_exchange: bool(self.exchanges) and self.uses("delete"),
        }

    def read_everything(self) -> None:
        """Returns the held messages, and reads what remains in the queues."""
        for client in [*CHANNELS, *sorted(self.features & OTHER_PROTOCOLS.keys())]:
            self.add("close", client, abruptly=False)
        for name, kind in self.kinds.items():
            if kind == "stream":
                self.add("consume", "b2", queue=name, tag=f"last-{name}", prefetch=1000, offset="first")
            else:
                self.add("consume", "a3", queue=name, tag=f"last-{name}", prefetch=0, priority=9, no_ack=True)

    def program(self) -> Program:
        self.set_up()
        actions = self.actions()
        has_short_ttl = self.uses("ttl-short", "expiration-short")
        faults = self.random.sample(range(5, LENGTH), 2) if self.uses("faults") else []
        for number in range(1, LENGTH + 1):
            if number in faults:
                self.add("fault", "a0", kind=self.pick("kill", "drain"))
                self.publish()
            self.random.choices(list(actions), list(actions.values()))[0]()
            if has_short_ttl and number % ACTIONS_PER_TTL == 0:
                self.add("expire", "a0")
        self.read_everything()
        # Only the last node is killed, so the clients of a program with faults use the first two.
        return Program(str(self.seed), self.steps, 0 if faults else self.random.randrange(3))
