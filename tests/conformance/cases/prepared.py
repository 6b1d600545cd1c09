"""Prepared messages: an application decides them after its own transaction, and is asked if it does not."""

import os
import pathlib
import subprocess
import tempfile

from tests.conformance.trial import Trial, case

from .management import vhost

POLICY = """
[[policy]]
name = "prepared"
vhost = "{vhost}"
pattern = "^prepared"
apply-to = "queues"
prepared = {{ exchange = "{exchange}", check-queue = "{checks}", interval = "{seconds}s", checks = 2 }}
"""


def apply(t: Trial, policies: str) -> None:
    """Makes these the policies of the cluster."""
    with tempfile.TemporaryDirectory() as directory:
        file = pathlib.Path(directory, "policy.toml")
        file.write_text(policies)
        host, port = t.broker.apis[0]
        subprocess.run([t.broker.command, "policy", "apply", file], check=True, capture_output=True, timeout=60,
                       env=os.environ | {"WARREN_NODE": f"http://{host}:{port}"})


@case(alone=True, expected={
    "before a decision": [0, 0],
    "committed": [["x-~", "eu.new", {"headers": {"k": "I 1"}, "delivery_mode": 2, "message_id": "a", "type": "t"}, "one"]],
    "decided twice, and rolled back": ["three"],
    "a question": [["S check", "l 1", "S eu.new", "four"]],
    "answered": ["four"],
    "questions without an answer": [["S check", "l 1", "S eu.new", "five"], ["S check", "l 2", "S eu.new", "five"]],
    "then it is held": [["S it was not decided, and no question about it was answered", "five"]],
    "what is not prepared is held, too": [["S it has no message_id", "six"]],
    "nothing else is published": [0, 0, 0],
})
def from_a_transaction(t: Trial):
    name = vhost(t)
    t.ask("PUT", f"/api/permissions/{name}/guest", {"configure": ".*", "write": ".*", "read": ".*"})
    channel = t.channel(confirm=True, vhost=name)
    prepared, checks, orders = (t.queue(channel, base) for base in ("prepared", "checks", "orders"))
    exchange = t.exchange(channel, kind="topic")
    held = f"{prepared}.held"
    channel.call("queue.bind", queue=orders, exchange=exchange, routing_key="eu.#")
    apply(t, POLICY.format(vhost=name, exchange=exchange, checks=checks, seconds=t.pace))
    t.later.append(lambda: apply(t, "policy = []"))
    t.eventually(lambda: t.count(channel, prepared)[1] == 1)

    def prepare(message: str, body: str, **how) -> None:
        t.put(channel, prepared, body, message_id=message, **{"headers": {"x-routing-key": "eu.new"}} | how)

    def decide(message: str, decision: str) -> None:
        t.put(channel, prepared, "", message_id=message, headers={"x-prepared": decision})

    def found(queue: str, count: int, *headers: str) -> list:
        t.until_count(channel, queue, count)
        return [[*(event.properties["headers"][name] for name in headers), event.body] for event in t.drain(channel, queue)]

    prepare("a", "one", headers={"k": 1, "x-routing-key": "eu.new"}, type="t")
    yield "before a decision", [t.count(channel, prepared)[0], t.count(channel, orders)[0]]
    decide("a", "commit")
    t.until_count(channel, orders, 1)
    yield "committed", [[event.exchange, event.routing_key, event.properties, event.body] for event in t.drain(channel, orders)]
    decide("a", "commit")
    prepare("b", "two")
    decide("b", "rollback")
    decide("b", "commit")
    prepare("c", "three")
    prepare("c", "three")
    decide("c", "commit")
    t.until_count(channel, orders, 1)
    yield "decided twice, and rolled back", t.bodies(channel, orders)
    prepare("d", "four")
    yield "a question", found(checks, 1, "x-prepared", "x-check", "x-routing-key")
    decide("d", "commit")
    t.until_count(channel, orders, 1)
    yield "answered", t.bodies(channel, orders)
    prepare("e", "five")
    yield "questions without an answer", found(checks, 2, "x-prepared", "x-check", "x-routing-key")
    # To ask for a missing queue closes the channel.
    t.eventually(lambda: t.channel(vhost=name).call("queue.declare", queue=held, passive=True).name == "queue.declare-ok")
    yield "then it is held", found(held, 1, "x-held")
    t.put(channel, prepared, "six")
    yield "what is not prepared is held, too", found(held, 1, "x-held")
    yield "nothing else is published", [t.count(channel, queue)[0] for queue in (orders, checks, held)]
