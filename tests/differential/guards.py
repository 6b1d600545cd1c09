"""Avoids the differences that depend on the state of the queues, by skipping or adapting a step just before it runs.

The guards also hold for shrunk and hand-written programs. `generator.py` explains the comments "Avoids" and "Race".
"""

import math

from tests.differential.program import LONG_TTL, OTHER_PROTOCOLS, Step, connection_of
from tests.differential.state import RESUME_SHARE, Consumer, Delivery, Queue, State, belongs_to


def admit(step: Step, state: State) -> Step | None:
    """The step to run on both brokers, or None to skip it."""
    match step.operation:
        case "publish":
            return admit_publish(step, state)
        case "settle":
            return admit_settle(step, state)
        case "cancel":
            return admit_cancel(step, state)
        case "consume":
            is_allowed = may_consume(step, state)
            if is_allowed and step.client == "amqp10":
                step = step.changed(kind=state.queues[step.arguments["queue"]].kind)
        case "get":
            is_allowed = may_get(step, state)
        case "close":
            is_allowed = step.client in state.clients and may_close(step.client, state)
        case "basic.recover":
            is_allowed = step.client not in state.transactions and may_close(step.client, state)
        case "tx.commit":
            is_allowed = step.client in state.transactions and may_commit(step.client, state)
        case "tx.rollback":
            is_allowed = step.client in state.transactions
        case "tx.select" | "confirm.select":
            is_allowed = step.client not in state.clients
        case "policy":
            is_allowed = may_change_policy(step, state)
        case "queue.delete" if step.arguments.get("if_empty") or step.arguments.get("if_unused"):
            # A quorum queue refuses these conditions by closing the connection.
            is_allowed = may_close(connection_of(step.client), state)
        case "queue.purge" if (queue := state.queues.get(step.arguments["queue"])) and queue.kind == "stream":
            # A stream refuses this by closing the connection.
            is_allowed = may_close(connection_of(step.client), state)
        case "queue.declare":
            # Race: a message of a deleted queue that is settled after the name was declared again.
            name = step.arguments["queue"]
            is_allowed = name in state.queues or all(delivery.queue != name for delivery in state.held)
        case _:
            is_allowed = True
    return step if is_allowed else None


def rejecting_quorum_queues(state: State) -> list[Queue]:
    return [queue for queue in state.queues.values()
            if queue.kind == "quorum" and state.overflow(queue) == "reject-publish" and state.capacity(queue) < math.inf]


def admit_publish(step: Step, state: State) -> Step | None:
    exchange = step.arguments["exchange"]
    count = step.arguments["count"]
    if exchange not in state.exchanges:
        # The error closes the channel. Race: the error and the confirms of a burst.
        if step.client in OTHER_PROTOCOLS or not may_close(step.client, state):
            return None
        count = 1
    if step.client in OTHER_PROTOCOLS and not exchange and step.arguments["routing_key"] not in state.queues:
        return None
    has_several_keys = "headers" in step.arguments.get("properties", {})
    for queue in rejecting_quorum_queues(state):
        if not exchange and not has_several_keys and step.arguments["routing_key"] != queue.name:
            continue
        capacity = state.capacity(queue)
        if queue.ready > capacity:
            continue
        # Avoids "RabbitMQ accepts publishes again only at 80 % of the limit". Dead letters in transit can exceed the limit unobserved.
        was_full = queue.was_full or "at-least-once" in state.values(queue, "dead-letter-strategy")
        if was_full and queue.ready > state.capacity(queue, RESUME_SHARE):
            return None
        # Avoids "a quorum queue overshoots its limit": a burst ends with the message that takes the queue above it.
        consumers = [] if "single-active-consumer" in queue.keys else state.consumers_of(queue.name)
        count = min(count, capacity + 1 - queue.ready + sum(state.room(consumer) for consumer in consumers))
    return step.changed(count=count)


def may_commit(channel: str, state: State) -> bool:
    """A commit that a full queue rejects closes the channel. Race: that error, and the deliveries of the commit's other messages."""
    if all(state.overflow(queue) == "drop-head" for queue in state.queues.values()):
        return True
    return may_close(channel, state) and all(consumer.client != channel for consumer in state.consumers.values())


def may_change_policy(step: Step, state: State) -> bool:
    # Avoids "RabbitMQ accepts publishes again only at 80 % of the limit": it stays blocked if the overflow behaviour changes.
    if any(queue.was_full or queue.ready > state.capacity(queue, RESUME_SHARE) for queue in rejecting_quorum_queues(state)):
        return False
    # Avoids "a policy that lowers a classic queue's limit and sets `reject-publish` drops nothing".
    changed = state.with_policy(step)
    for queue in state.queues.values():
        starts_to_reject = state.overflow(queue) == "drop-head" != changed.overflow(queue)
        if queue.kind == "classic" and starts_to_reject and queue.ready > changed.capacity(queue):
            return False
    # Avoids "a new `message-ttl` also expires existing messages".
    bodies = [*state.policies.values(), *filter(None, [step.arguments["body"]])]
    if any(0 <= body["definition"].get("message-ttl", LONG_TTL) < LONG_TTL for body in bodies):
        names = [queue.name for queue in state.queues.values() if queue.ready] + [delivery.queue or "" for delivery in state.held]
        return not any(name.startswith("q") for name in names)
    return True


def is_accessible(step: Step, state: State) -> bool:
    """Whether the step's queue exists, and no other client has an exclusive claim to it."""
    queue = state.queues.get(step.arguments["queue"])
    return (queue is not None
            and queue.owner in (None, connection_of(step.client))
            and not any(consumer.exclusive for consumer in state.consumers_of(queue.name)))


def may_consume(step: Step, state: State) -> bool:
    if step.client in OTHER_PROTOCOLS:
        # Each of these connections has one consumer. The suites of the protocols compare their errors.
        if any(consumer.client == step.client for consumer in state.consumers.values()):
            return False
        if step.client == "mqtt":
            return True
        if not is_accessible(step, state):
            return False
    elif (not is_accessible(step, state) or step.arguments.get("exclusive")) and not may_close(step.client, state):
        return False
    queue = state.queues.get(step.arguments["queue"])
    if queue is None or queue.kind == "stream":
        return True
    equals = [consumer for consumer in state.consumers_of(queue.name) if consumer.priority == step.arguments["priority"]]
    if "single-active-consumer" not in queue.keys:
        # Race: the turns of consumers with equal priorities.
        return not equals
    # Avoids "RabbitMQ prefers the consumer with the most credit".
    return queue.kind == "classic" or all(
        other.prefetch == step.arguments["prefetch"] and "amqp10" not in (other.client, step.client) for other in equals)


def is_about_to_take_over(consumer: Consumer, state: State) -> bool:
    """Avoids "the active consumer resumes immediately if the one that was to replace it leaves"."""
    queue = state.queues.get(consumer.queue)
    if queue is None or queue.kind != "quorum" or "single-active-consumer" not in queue.keys:
        return False
    holders = {delivery.source for delivery in state.held}
    return any(other.priority < consumer.priority and f"consumer {other.tag}" in holders for other in state.consumers_of(queue.name))


def may_outlive_its_channel(consumer: Consumer, state: State) -> bool:
    """Avoids "a consumer that is about to be replaced ends with its channel"."""
    queue = state.queues.get(consumer.queue)
    if queue is None or not state.values(queue, "delivery-limit"):
        return False
    is_holding = any(delivery.source == f"consumer {consumer.tag}" for delivery in state.held)
    successors = [other for other in state.consumers_of(queue.name) if other.priority > consumer.priority]
    return is_holding and any(is_about_to_take_over(other, state) for other in successors)


def may_get(step: Step, state: State) -> bool:
    queue = state.queues.get(step.arguments["queue"])
    if queue and is_accessible(step, state) and queue.kind != "stream" and "single-active-consumer" not in queue.keys:
        return True
    return may_close(connection_of(step.client), state)


def admit_cancel(step: Step, state: State) -> Step | None:
    # The consumers of the other protocols end with their connections.
    consumers = [consumer for consumer in state.consumers.values() if consumer.client not in OTHER_PROTOCOLS]
    if not consumers:
        return None
    consumer = consumers[step.arguments["pick"] % len(consumers)]
    if is_about_to_take_over(consumer, state):
        return None
    return Step("cancel", consumer.client, {"tag": consumer.tag})


def admit_settle(step: Step, state: State) -> Step | None:
    """Selects the delivery, by its source and number. Race: the delivery tags of a channel with several sources."""
    if not state.held:
        return None
    held = sorted(state.held, key=lambda delivery: (delivery.number, delivery.source))
    delivery = held[step.arguments["pick"] % len(held)]
    client = delivery.client
    if state.transactions.get(client):
        # Race: the publishes and the settlements of one commit.
        return None
    on_channel = [other for other in state.held if other.client == client]
    is_multiple = step.arguments["multiple"] and client not in OTHER_PROTOCOLS and has_one_source_per_queue(on_channel, state)
    # Avoids "messages that are rejected together are dead-lettered in the order of their deliveries".
    queues = filter(None, (state.queues.get(other.queue) for other in on_channel))
    if step.arguments["outcome"] == "reject" and any("max-priority" in queue.keys for queue in queues):
        is_multiple = False
    settlement = Step("settle", client, {
        "delivery": [delivery.source, delivery.number],
        "outcome": "ack" if client == "mqtt" else step.arguments["outcome"],
        "nack": step.arguments["nack"] or is_multiple,
        "multiple": is_multiple,
        "all": is_multiple and any(other.source != delivery.source for other in on_channel),
        "then": ("tx.commit" if step.arguments["commit"] else "tx.rollback") if client in state.transactions else None,
    })
    if settlement.arguments["outcome"] == "requeue" and not may_requeue(state.covered_by(settlement), state):
        return settlement.changed(outcome="ack")
    return settlement


def family(queue: str | None) -> str | None:
    """The same value for a queue and for the target of its dead letters."""
    return queue and queue.replace("d", "q")


def has_one_source_per_queue(deliveries: list[Delivery], state: State) -> bool:
    """Race: RabbitMQ settles the messages of each consumer separately, and in a quorum queue also those of each `basic.get`."""
    sources = set()
    for delivery in deliveries:
        queue = state.queues.get(delivery.queue)
        is_separate = delivery.source.startswith("get") and queue is not None and queue.kind == "quorum"
        sources.add((family(delivery.queue), delivery.source, delivery.number if is_separate else 0))
    return len(sources) == len({source[0] for source in sources})


def may_requeue(deliveries: list[Delivery], state: State) -> bool:
    for queue in state.queues.values():
        own = [delivery for delivery in deliveries if delivery.queue == queue.name]
        if not own:
            continue
        positions = queue.returned + [delivery.position for delivery in own]
        # Avoids "a requeued message keeps its position": RabbitMQ's quorum queues redeliver in the order of the returns.
        if queue.kind == "quorum" and not queue.is_ascending(positions):
            return False
        # Avoids "without a delivery limit, a quorum queue moves a message to the back after 20 returns": RabbitMQ does so at once.
        if queue.kind == "quorum" and queue.ready and -1 in state.values(queue, "delivery-limit"):
            return False
        # Avoids "a consumer that has room meanwhile gets later messages first": the messages above the delivery limit make room.
        if queue.ready and len(own) > 1 and state.values(queue, "delivery-limit"):
            return False
        is_above_limit = state.overflow(queue) == "drop-head" and queue.ready + len(own) > state.capacity(queue)
        # Avoids "a requeued message reaches a waiting consumer before the length limit applies".
        if queue.kind == "classic" and is_above_limit and state.consumers_of(queue.name):
            return False
        # Race: the reason of a dead letter that has expired and also exceeds the limit.
        if is_above_limit and any(delivery.period < state.period for delivery in own):
            return False
    return True


def may_close(closing: str, state: State) -> bool:
    """Whether the end of a channel or connection has a defined outcome."""
    # Avoids `order/queue_deleted_before_the_commit`: the queue of an MQTT subscription ends with its connection.
    if closing == "mqtt" and any(state.transactions.values()):
        return False
    held = [delivery for delivery in state.held if belongs_to(delivery.client, closing)]
    consumers = [consumer for consumer in state.consumers.values() if belongs_to(consumer.client, closing)]
    if any(is_about_to_take_over(consumer, state) or may_outlive_its_channel(consumer, state) for consumer in consumers):
        return False
    # Race: a returned message or its dead letter can reach another consumer that is about to end.
    for consumer in consumers:
        related = [other for other in consumers if family(other.queue) == family(consumer.queue)]
        sources = {delivery.source for delivery in held if family(delivery.queue) == family(consumer.queue)}
        if len(related) > 1 or sources - {f"consumer {consumer.tag}"}:
            return False
    # Avoids "messages that return to a queue as it deletes itself can still be dead-lettered".
    for queue in filter(None, (state.queues.get(delivery.queue) for delivery in held)):
        is_deleted = queue.owner == closing or queue.auto_delete and any(consumer.queue == queue.name for consumer in consumers)
        if is_deleted and state.values(queue, "dead-letter-exchange"):
            return False
    # Race: the order in which the channels of a connection end.
    if len({(family(delivery.queue), delivery.client) for delivery in held}) > len({family(delivery.queue) for delivery in held}):
        return False
    return has_one_source_per_queue(held, state) and may_requeue(held, state)
