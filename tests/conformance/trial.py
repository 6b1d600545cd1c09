"""The context of a case: connections, unique names and management commands. A case is a generator function with
`@case`. It yields (label, observation) pairs, and is independent of the broker."""

import base64
import dataclasses
import http.client
import json
import os
import pathlib
import re
import subprocess
import time
import traceback
from collections.abc import Callable, Sequence
from typing import NamedTuple
from urllib.parse import quote

from tests.conformance import client
from tests.conformance.client import Channel, Connection, plain
from tests.support import cases
from tests.support.cluster import Cluster


@dataclasses.dataclass(frozen=True)
class Case(cases.Case):
    """A case whose name starts with its theme, the name of its file."""

    # It affects the whole broker, so no other case runs at the same time.
    alone: bool = False
    # The required observations, for a feature that neither RabbitMQ has.
    expected: dict | None = None
    # The feature is newer than RabbitMQ 3.10, so only RabbitMQ 4.2 is recorded.
    recent: bool = False

    @classmethod
    def of(cls, function: Callable, **options):
        yield cls(f"{pathlib.Path(function.__code__.co_filename).stem}/{function.__name__}", function, **options)


CASES = cases.Cases(Case)
case = CASES.register


class Broker(NamedTuple):
    """A running broker: the addresses of its nodes, and its command-line tool."""

    kind: str
    addresses: list[tuple[str, int]]
    command: str
    apis: Sequence[tuple[str, int]] = ()
    cluster: Cluster | None = None

    def alarm(self, raised: bool) -> None:
        """Raises or clears an alarm that blocks publishers."""
        if self.kind == "rabbitmq":
            mark = ["absolute", "1"] if raised else ["0.6"]
            subprocess.run([self.command, "set_vm_memory_high_watermark", *mark], check=True, capture_output=True, timeout=120)
            return
        # The last node restarts with a limit that no disk can satisfy.
        node = self.cluster.nodes[-1]
        node.stop()
        self.cluster.run(node, **({"WARREN_ALARMS__DISK_FREE_LIMIT": "1000000TiB"} if raised else {}))


class Answer(NamedTuple):
    """A response of the management API."""

    status: int
    headers: dict[str, str]
    value: object

    def plain(self):
        """The response as an observation. The wording of a reason differs between brokers."""
        value = self.value
        if isinstance(value, dict) and "error" in value:
            value = value["error"]
        return [self.status] if value in (None, "") else [self.status, value]


class Trial:
    """One run of one case. Its timeouts are multiplied by `pace`, and so are the TTLs and delays within which it must act."""

    def __init__(self, broker: Broker, pace: int = 1):
        self.broker = broker
        self.pace = pace
        self.mark = os.urandom(4).hex()
        self.connections: list[Connection] = []
        # Cleanups, which run in reverse order after the case.
        self.later: list[Callable] = []

    def name(self, base: str) -> str:
        """A name that no other case has; observations show it as `base-~`."""
        return f"{base}-{self.mark}"

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds * self.pace)

    def raw(self, node: int | None = None) -> Connection:
        """A connection without a handshake. Successive connections go to successive nodes."""
        at = len(self.connections) if node is None else node
        connection = Connection(self.broker.addresses[at % len(self.broker.addresses)], self.pace)
        self.connections.append(connection)
        return connection

    def connect(self, node: int | None = None, **how) -> Connection:
        """An open connection."""
        connection = self.raw(node)
        event = connection.open(**how)
        if event is None or event.name != "connection.open-ok":
            raise RuntimeError(f"not let in: {event and event.plain()}")
        return connection

    def channel(self, node: int | None = None, confirm=False, **how) -> Channel:
        """A channel on a new connection."""
        channel = self.connect(node, **how).channel()
        if confirm:
            channel.call("confirm.select")
        return channel

    def queue(self, channel: Channel, base="q", arguments=None, **how) -> str:
        """A durable queue."""
        name = self.name(base)
        how = {"durable": True} | how
        event = channel.call("queue.declare", queue=name, arguments=arguments or {}, **how)
        if event is None or event.name != "queue.declare-ok":
            raise RuntimeError(f"no queue: {event and event.plain()}")
        return name

    def exchange(self, channel: Channel, base="x", kind="direct", arguments=None, **how) -> str:
        """A durable exchange."""
        name = self.name(base)
        how = {"durable": True} | how
        event = channel.call("exchange.declare", exchange=name, type=kind, arguments=arguments or {}, **how)
        if event is None or event.name != "exchange.declare-ok":
            raise RuntimeError(f"no exchange: {event and event.plain()}")
        return name

    def put(self, channel: Channel, queue: str, *bodies, exchange="", **how) -> list:
        """Publishes on a channel in confirm mode, and waits for each confirm. Returns the events other than acks."""
        odd = []
        for body in bodies:
            channel.publish(exchange, queue, body, **({"delivery_mode": 2} | how))
            event = channel.wait("basic.ack", "basic.nack")
            if event is None or event.name != "basic.ack":
                odd.append(event)
        return odd

    def filled(self, *bodies, **how) -> tuple[Channel, str]:
        """A channel in confirm mode, and a new queue with these messages. `how` has the options of `queue`."""
        channel = self.channel(confirm=True)
        queue = self.queue(channel, **how)
        self.put(channel, queue, *bodies)
        return channel, queue

    def drain(self, channel: Channel, queue: str, timeout: float = 0.0) -> list:
        """Gets and removes all ready messages. It waits up to `timeout` for the first."""
        events = []
        deadline = time.monotonic() + client.paced(timeout, self.pace)
        while True:
            event = channel.call("basic.get", queue=queue, no_ack=True)
            if event is None or event.name != "basic.get-ok":
                if not events and event is not None and event.name == "basic.get-empty" and time.monotonic() < deadline:
                    time.sleep(0.05)
                    continue
                return events if event is not None and event.name == "basic.get-empty" else [*events, event]
            events.append(event)

    def bodies(self, channel: Channel, queue: str, timeout: float = 0.0) -> list:
        """Like `drain`, but reduces messages to their bodies."""
        return [client.body(e.body) if e is not None and e.body is not None else e
                for e in self.drain(channel, queue, timeout)]

    def count(self, channel: Channel, queue: str):
        """A queue's numbers of ready messages and consumers, or the error."""
        event = channel.call("queue.declare", queue=queue, passive=True)
        return [event.message_count, event.consumer_count] if event.name == "queue.declare-ok" else event

    def eventually(self, look, timeout: float = client.TIMEOUT):
        """Polls `look` until it returns a true value or the timeout expires. Returns the last value."""
        deadline = time.monotonic() + client.paced(timeout, self.pace)
        while not (found := look()) and time.monotonic() < deadline:
            time.sleep(0.05)
        return found

    def until_count(self, channel: Channel, queue: str, ready: int, timeout: float = client.TIMEOUT):
        """Waits until a queue has `ready` messages. Returns the actual number."""
        self.eventually(lambda: self.count(channel, queue)[0] == ready, timeout)
        return self.count(channel, queue)[0]

    def ask(self, method: str, path: str, body=None, user="guest:guest", node=0, **headers) -> Answer:
        """A request to the management API; a body that is no text is sent as JSON."""
        host, port = self.broker.apis[node % len(self.broker.apis)]
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        if user:
            headers["authorization"] = "Basic " + base64.b64encode(user.encode()).decode()
        if body is not None:
            headers.setdefault("content-type", "application/json")
            body = (body if isinstance(body, str) else json.dumps(body)).encode()
        connection = http.client.HTTPConnection(host, port, timeout=client.MAX_TIMEOUT)
        try:
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            text = answer.read().decode(errors="replace")
        finally:
            connection.close()
        try:
            value = json.loads(text)
        except ValueError:
            value = text
        return Answer(answer.status, {name.lower(): value for name, value in answer.getheaders()}, value)

    def policy(self, name: str, definition: dict, kind="policies", apply_to="queues") -> Answer:
        """Sets a policy for one queue or exchange of the default vhost, until the case ends."""
        path = f"/api/{kind}/%2F/{quote(name, safe='')}"
        self.later.append(lambda: self.ask("DELETE", path))
        return self.ask("PUT", path, {"pattern": f"^{name}$", "definition": definition, "apply-to": apply_to})

    def queue_row(self, name: str, ready: Callable[[dict], object]) -> dict:
        """The management API's row of a queue, as soon as it satisfies `ready`, or the last one seen."""
        path = f"/api/queues/%2F/{quote(name, safe='')}"
        self.eventually(lambda: ready(self.ask("GET", path).value))
        return self.ask("GET", path).value

    def ended(self) -> None:
        for connection in self.connections:
            try:
                connection.close()
            except OSError:
                pass
        while self.later:
            self.later.pop()()


def observe(broker: Broker, case: Case, pace: int = 1) -> list:
    """Runs a case, and returns its observations as JSON values."""
    trial = Trial(broker, pace)
    seen = []
    try:
        for label, value in case.run(trial):
            seen.append([normal(label, trial.mark), normal(plain(value), trial.mark)])
    except Exception as error:  # A case that breaks is an observation, too.
        where = traceback.extract_tb(error.__traceback__)
        line = next((f"{at.name}:{at.line}" for at in reversed(where) if "/cases/" in at.filename), "")
        seen.append(["broken", normal(f"{type(error).__name__}: {error} in {line}", trial.mark)])
    finally:
        trial.ended()
    return json.loads(json.dumps(seen))


# Values that differ between runs, and their placeholders.
RULES = [
    (re.compile(r"amq\.gen-[A-Za-z0-9_-]{22}"), "amq.gen-~"),
    (re.compile(r"amq\.ctag-[A-Za-z0-9_-]{22}"), "amq.ctag-~"),
    (re.compile(r"amq\.rabbitmq\.reply-to\.[A-Za-z0-9_/+=.-]+"), "amq.rabbitmq.reply-to.~"),
    (re.compile(r"127\.0\.0\.1:\d+"), "127.0.0.1:~"),
    (re.compile(r"\b(versus1@localhost|node-[123])\b"), "NODE"),
]


def normal(value, mark: str):
    """Replaces the parts of an observation that differ between runs."""
    if isinstance(value, str):
        value = value.replace(mark, "~")
        for rule, instead in RULES:
            value = rule.sub(instead, value)
        return value
    if isinstance(value, list):
        return [normal(one, mark) for one in value]
    if isinstance(value, dict):
        # The time of an `x-death` is a wall-clock time.
        return {normal(name, mark): "T ~" if name == "time" and str(one).startswith("T ") else normal(one, mark)
                for name, one in value.items()}
    return value
