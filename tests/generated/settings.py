"""Draws the arguments and policies of a queue. The manual's tables decide where a key is valid."""

from random import Random

from tests.generated import manual
from tests.generated.plan import Machines, Queue, Route, Table

# Longer than any run: a timer with this value must not fire.
HOUR_MS = 3_600_000
# The probability of each key, and its values. A change of the policy draws these keys again.
LIMITS: dict[str, tuple[float, list]] = {
    "message-ttl": (0.25, [0, 50, 500, 2000, HOUR_MS]),
    "expires": (0.08, [HOUR_MS]),
    "max-length": (0.3, [0, 1, 5, 30, 200, 100_000]),
    "max-length-bytes": (0.3, [500, 4000, 2_000_000, 1 << 30]),
    "max-age": (0.3, ["2s", "1h"]),
    "overflow": (0.45, ["drop-head", "drop-head", "reject-publish", "reject-publish", "reject-publish-dlx"]),
    "dead-letter-strategy": (0.3, ["at-most-once", "at-least-once"]),
    "delivery-limit": (0.4, [-1, 0, 0, 1, 3, 50]),
    "consumer-timeout": (0.12, [3000, HOUR_MS]),
    "consumer-disconnected-timeout": (0.1, [100, 3000]),
    "delayed-retry-min": (0.2, [20, 300]),
    "delayed-retry-max": (0.1, [300, 1000]),
    "delayed-retry-multiplier": (0.05, [1, 2]),
    "delayed-retry-type": (0.08, ["disabled", "all", "failed", "returned"]),
    "trace": (0.05, [True]),
    "queue-leader-locator": (0.08, ["client-local", "balanced"]),
    "queue-master-locator": (0.04, ["client-local", "min-masters"]),
    "target-group-size": (0.05, [1, 3]),
    "initial-cluster-size": (0.08, [1, 3]),
    "quorum-initial-group-size": (0.08, [1, 3]),
    "ha-sync-batch-size": (0.03, [100]),
    "max-in-memory-bytes": (0.03, [1000]),
    "max-in-memory-length": (0.03, [10]),
    "queue-mode": (0.03, ["lazy"]),
    "queue-version": (0.03, [2]),
    "stream-filter-size-bytes": (0.05, [32]),
    "stream-max-segment-size-bytes": (0.05, [100_000]),
}
# Keys that have an argument although they have no effect.
INERT_ARGUMENTS = ("max-in-memory-bytes", "max-in-memory-length", "queue-mode", "queue-version", "stream-filter-size-bytes",
                   "stream-max-segment-size-bytes")
# A change of the policy keeps these keys, because the plan's routes and clients depend on them.
STRUCTURE = ("dead-letter-exchange", "dead-letter-routing-key", "message-groups", "message-group-key", "partitions")
COLOURS = ("red", "green", "blue")


def selector(colour: str) -> str:
    return f"colour = '{colour}'"


def some(random: Random, choices: dict[str, list], probability: float = 0.4) -> Table:
    """A random value for some of the keys."""
    return {key: random.choice(values) for key, values in choices.items() if random.random() < probability}


def draw_limits(random: Random, density: float) -> Table:
    return {key: random.choice(values) for key, (probability, values) in LIMITS.items() if random.random() < probability * density}


def draw_conflicts(random: Random, queue: Queue) -> Table:
    """Other values for some of the queue's arguments. Independent draws would rarely test their precedence."""
    others = {key: [it for it in values if it != queue.arguments[f"x-{key}"]]
              for key, (_, values) in LIMITS.items() if f"x-{key}" in queue.arguments}
    return some(random, {key: values for key, values in others.items() if values}, 0.6)


def draw_invalid_definitions(random: Random) -> Table:
    """Values just outside the ranges in the manual. A policy with any one of them must be refused."""
    return some(random, {key: row.invalid_numbers for key, row in manual.keys().items() if row.invalid_numbers}, 0.6)


def takes_argument(queue: Queue, key: str) -> bool:
    treatment = manual.keys()[key].by_type[queue.type]
    return not queue.topic and not treatment.refuses_argument and (bool(treatment.winner) or key in INERT_ARGUMENTS)


def draw_replica_options(random: Random) -> Table:
    """The keys that the modes mirror and primary-backup share."""
    options = some(random, {
        "durability": ["fsync", "fsync", "memory"],
        "synchronization": ["automatic", "manual"],
        "slow-replicas": ["bypass", "bypass-all", "wait"],
        "unclean": [False, False, True],
        "promote-on-shutdown": ["when-synced", "when-synced", "always"],
    }, 0.25)
    if options.get("unclean"):
        options["unclean-after"] = random.choice(["1s", "10s"])
    return options


def draw_mode(random: Random, machines: Machines) -> Table:
    nodes = random.sample(machines.names, random.randint(min(2, machines.nodes), min(3, machines.nodes)))
    mode = random.choice(["", "mirror", "mirror", "primary-backup" if machines.nodes > 1 else ""])
    if not mode:
        return {}
    options = draw_replica_options(random)
    if mode == "mirror":
        options["replicas"] = random.choice([1, len(nodes), len(nodes), "all", nodes])
        options |= some(random, {"min-in-sync": [1, "majority"]})
        options |= some(random, {"leaders": ["balanced", "client-local", "first" if options["replicas"] == nodes else "balanced"]})
        return {"mode": mode, mode: options}
    # The plan's clients use all nodes.
    options |= {"nodes": nodes, "clients": "any"}
    options |= some(random, {"fail-back": ["manual", "auto"]})
    if random.random() < 0.25:
        options["replication"] = "async"
        options["max-lag"] = {"messages": random.choice([10, 1000])} | some(random, {"bytes": ["4MiB"], "time": ["2s"]})
        options.pop("promote-on-shutdown", None)
    else:
        options |= some(random, {"min-in-sync": [1, "majority"]})
    return {"mode": mode, mode: options}


def draw_ha_keys(random: Random, machines: Machines) -> Table:
    count = random.randint(1, min(3, machines.nodes))
    keys = random.choice([{}, {"ha-mode": "all"}, {"ha-mode": "exactly", "ha-params": count},
                          {"ha-mode": "nodes", "ha-params": random.sample(machines.names, count)}])
    promotions = ["when-synced", "when-synced", "always"]
    options = {"ha-sync-mode": ["automatic", "manual"], "ha-promote-on-failure": promotions, "ha-promote-on-shutdown": promotions}
    return keys | some(random, options, 0.25) if keys else {}


def draw_policy(random: Random, machines: Machines, queue: Queue, structure: Table) -> Table:
    """A policy with Warren's keys or with RabbitMQ's. It may have keys that the queue's type ignores."""
    keys = draw_limits(random, random.choice([0, 0.5, 1])) | draw_conflicts(random, queue) | structure
    kinds = ["all", "queues", "streams" if queue.type == "stream" else f"{queue.type}_queues"]
    policy = some(random, {"apply-to": kinds, "priority": [-1, 5], "vhost": ["/"]})
    if random.random() < 0.3:
        definition = keys | draw_ha_keys(random, machines)
        return policy | {"definition": definition or {"trace": False}} | some(random, {"matching": ["warren", "rabbitmq"]})
    tables = manual.policy_tables()
    policy |= {key: value for key, value in keys.items() if key in tables["policy"]}
    policy["limits"] = {key: value for key, value in keys.items() if key in tables["limits"]}
    return policy | draw_mode(random, machines)


def structure_of(policy: Table) -> Table:
    keys = policy | policy.get("limits", {}) | policy.get("definition", {})
    return {key: keys[key] for key in STRUCTURE if key in keys}


def can_partition(queue: Queue) -> bool:
    return queue.type != "stream" and queue.lifetime == "durable" and "x-single-active-consumer" not in queue.arguments


def draw_change(random: Random, machines: Machines, queue: Queue) -> Table:
    """A policy that replaces the queue's first one, and may raise its number of partitions."""
    structure = structure_of(queue.policy)
    if can_partition(queue) and random.random() < 0.3:
        structure["partitions"] = random.choice([6, 8])
    return draw_policy(random, machines, queue, structure)


def draw_stream_arguments(random: Random) -> Table:
    if random.random() < 0.75:
        return {}
    return {"x-cleanup-policy": "compact"} | some(random, {"x-min-compaction-lag-ms": [0, 500], "x-delete-retention-ms": [1000]})


def draw_queue_arguments(random: Random, queue: Queue) -> Table:
    """The arguments of classic and quorum queues that no policy can replace."""
    arguments = some(random, {"x-single-active-consumer": [True]}, 0.2)
    arguments |= some(random, {"x-selector": [selector(it) for it in COLOURS]}, 0.08)
    if queue.type == "classic":
        arguments |= some(random, {"x-max-priority": [1, 5, 10]}, 0.3)
    if random.random() < 0.2:
        arguments["x-message-deduplication"] = True
        arguments |= some(random, {"x-cache-ttl": [200, HOUR_MS, HOUR_MS], "x-cache-size": [5]})
    return arguments


def draw_structure(random: Random, queue: Queue, dead_letters: Route | None) -> list[Table]:
    """Groups of keys, each of which is set either by arguments or by the policy."""
    parts = []
    if dead_letters:
        parts.append({"dead-letter-exchange": dead_letters.exchange, "dead-letter-routing-key": dead_letters.key})
    if queue.type == "stream" or queue.topic:
        return parts
    if random.random() < 0.2:
        parts.append({"message-groups": True} | some(random, {"message-group-key": ["header:x-group-id"]}, 0.2))
    if can_partition(queue) and random.random() < 0.15:
        parts.append({"partitions": random.choice([2, 3, 5])})
    return parts


def configure(random: Random, machines: Machines, queue: Queue, dead_letters: Route | None) -> None:
    """Fills in the queue's arguments and policies."""
    if not queue.topic:
        queue.arguments = {"x-queue-type": queue.type}
        queue.arguments |= draw_stream_arguments(random) if queue.type == "stream" else draw_queue_arguments(random, queue)
    limits = draw_limits(random, random.choice([0, 0.6, 1.2]))
    queue.arguments |= {f"x-{key}": value for key, value in limits.items() if takes_argument(queue, key)}
    in_policy: Table = {}
    for part in draw_structure(random, queue, dead_letters):
        if all(takes_argument(queue, key) for key in part) and random.random() < 0.6:
            queue.arguments |= {f"x-{key}": value for key, value in part.items()}
        else:
            in_policy |= part
    if in_policy or random.random() < 0.6:
        queue.policy = draw_policy(random, machines, queue, in_policy)
    caps = {key: value for key, value in draw_limits(random, 1).items() if manual.keys()[key].operator_winner == "lower"}
    if caps and random.random() < 0.15:
        queue.operator_policy = {"operator": True, "definition": caps}
