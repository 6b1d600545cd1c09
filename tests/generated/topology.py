"""Declares a plan's policies, exchanges, queues and bindings."""

import json
import re
import urllib.parse
from typing import Any, NamedTuple

from tests.generated.plan import PROBES, Plan, Queue, Route, Table
from tests.support.cluster import Node, response_to

# The type of the exchange that a route's queues are bound to, if the route's kind is not that type.
BOUND_TYPES = {"alternate": "fanout", "alternate-policy": "fanout", "alternate-definition": "fanout", "chain": "topic"}


class Binding(NamedTuple):
    exchange: str
    key: str
    arguments: Table


def binding_of(route: Route) -> Binding:
    exchange = f"{route.exchange}.inner" if route.kind in BOUND_TYPES else route.exchange
    if route.kind == "headers":
        # This matches every message, because a dead letter keeps the header of its first route.
        return Binding(exchange, "", {"x-match": "all"})
    keys = {"x-consistent-hash": "1", "topic": "key.*", "chain": "#"}
    return Binding(exchange, keys.get(route.kind, route.key), {})


def bindings_of(plan: Plan, queue: str) -> list[Binding]:
    return [binding_of(route) for route in plan.routes if queue in route.queues and route.kind != "default"]


def queue_path(queue: str) -> str:
    return "/api/queues/%2F/" + urllib.parse.quote(queue, safe="")


def toml(value: Any) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {toml(item)}" for key, item in value.items()) + " }"
    return json.dumps(value)


def policy_text(name: str, matched: str, policy: Table) -> str:
    """The entry of a policy file for the object with the name `matched`."""
    table = {"name": name, "pattern": "^" + re.sub(r"[.#]", r"[\g<0>]", matched) + "$"} | policy
    return "[[policy]]\n" + "".join(f"{key} = {toml(value)}\n" for key, value in table.items())


def policy_name(queue: Queue) -> str:
    return queue.topic or queue.name


def policy_file(plan: Plan) -> str:
    entries = []
    for queue in plan.queues:
        if queue.policy:
            entries.append(policy_text(policy_name(queue), queue.name, queue.policy))
        if queue.operator_policy:
            entries.append(policy_text(f"cap-{policy_name(queue)}", queue.name, queue.operator_policy))
    for route in plan.routes:
        keys = {"alternate-exchange": binding_of(route).exchange}
        if policy := {"alternate-policy": keys, "alternate-definition": {"definition": keys}}.get(route.kind):
            entries.append(policy_text(route.exchange, route.exchange, {"apply-to": "exchanges"} | policy))
    return "\n".join(entries) or "policy = []"


def exchanges_of(route: Route) -> list[Table]:
    if route.kind in ("default", "amq.topic"):
        return []
    inner = binding_of(route).exchange
    arguments = {"x-delayed-message": {"x-delayed-type": "direct"}, "alternate": {"alternate-exchange": inner}}.get(route.kind, {})
    if route.kind in BOUND_TYPES:
        return [{"name": route.exchange, "type": "direct", "arguments": arguments}, {"name": inner, "type": BOUND_TYPES[route.kind]}]
    return [{"name": route.exchange, "type": route.kind, "arguments": arguments}]


def declare(plan: Plan, node: Node) -> None:
    """Declares all objects except those that belong to a consumer: temporary queues and the queues of MQTT."""
    durable = [queue for queue in plan.queues if queue.lifetime == "durable"]
    queues: list[Table] = [{"name": f"idle-{number}"} for number in range(plan.idle_queues)]
    for name in PROBES:
        node.declare(name)
    for queue in durable:
        if plan.imports_queues:
            queues.append({"name": queue.name, "arguments": queue.arguments})
        else:
            node.declare(queue.name, queue.arguments)
    bindings = [{"source": it.exchange, "destination": queue.name, "destination_type": "queue", "routing_key": it.key,
                 "arguments": it.arguments} for queue in durable for it in bindings_of(plan, queue.name)]
    bindings += [{"source": route.exchange, "destination": binding_of(route).exchange, "destination_type": "exchange",
                  "routing_key": route.key} for route in plan.routes if route.kind == "chain"]
    exchanges = [exchange for route in plan.routes for exchange in exchanges_of(route)]
    lasting = {"vhost": "/", "durable": True, "auto_delete": False, "arguments": {}}
    definitions = {"queues": [lasting | it for it in queues], "exchanges": [lasting | it for it in exchanges],
                   "bindings": [{"vhost": "/", "arguments": {}} | it for it in bindings]}
    status, body = response_to(node.http + "/api/definitions", "POST", definitions)
    assert status < 300, f"the definitions were refused: {body.decode()}"


def shovel_parameter(plan: Plan, source: str) -> str:
    """The value for `warren parameters set shovel`."""
    shovel = next(it for it in plan.shovels if it.source == source)
    value: Table = {"src-uri": "amqp://", "src-queue": source, "src-predeclared": True, "dest-uri": "amqp://", "dest-queue": shovel.target}
    if shovel.offset:
        value["src-consumer-args"] = {"x-stream-offset": shovel.offset}
    return json.dumps(value)
