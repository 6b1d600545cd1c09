"""The clients of one program on one broker."""

import asyncio
import dataclasses
import itertools
import json
import time
from http import HTTPStatus
from typing import Any

from tests.differential.amqp091 import PROBE, Amqp091
from tests.differential.comparison import Observations
from tests.differential.connection import TIMEOUT, Recorder
from tests.differential.program import OTHER_PROTOCOLS, Step, connection_of
from tests.differential.protocols import CLIENTS, Client
from tests.support.cluster import basic_login

VHOST_NUMBERS = itertools.count()


@dataclasses.dataclass
class Broker:
    """A broker on the loopback interface. Creating a virtual host is expensive, so programs reuse them."""

    # Each node's port, for `amqp`, `amqp10`, `stomp`, `mqtt` and `http`.
    ports: dict[str, list[int]]
    idle_vhosts: list[str] = dataclasses.field(default_factory=list)

    async def request(self, method: str, path: str, body: Any = None) -> tuple[int, bytes]:
        """The status and body of a response of the first node's management API."""
        content = b"" if body is None else json.dumps(body).encode()
        head = (f"{method} /api/{path} HTTP/1.0\r\nHost: localhost\r\nAuthorization: {basic_login('guest', 'guest')}\r\n"
                f"Content-Type: application/json\r\nContent-Length: {len(content)}\r\n\r\n")
        async with asyncio.timeout(TIMEOUT):
            reader, writer = await asyncio.open_connection("127.0.0.1", self.ports["http"][0])
            try:
                writer.write(head.encode() + content)
                response = await reader.read()
            finally:
                writer.close()
        if not response:
            raise ConnectionError(f"{method} {path}: no response")
        return int(response.split(maxsplit=2)[1]), response.partition(b"\r\n\r\n")[2]

    async def require(self, method: str, path: str, body: Any = None) -> Any:
        """The document of a request that must succeed. It is repeated while the broker is unavailable."""
        deadline = time.monotonic() + TIMEOUT
        status, content = await self.request(method, path, body)
        while status == HTTPStatus.SERVICE_UNAVAILABLE and time.monotonic() < deadline:
            await asyncio.sleep(1)
            status, content = await self.request(method, path, body)
        if status >= 300:
            raise ConnectionError(f"{method} {path}: {status} {content!r}")
        return json.loads(content or "null")

    async def take_vhost(self) -> str:
        if self.idle_vhosts:
            return self.idle_vhosts.pop(0)
        vhost = f"differential-{id(self):x}-{next(VHOST_NUMBERS)}"
        await self.require("PUT", f"vhosts/{vhost}", {})
        await self.require("PUT", f"permissions/{vhost}/guest", {"configure": ".*", "write": ".*", "read": ".*"})
        return vhost


class Session:
    """Runs steps in an empty virtual host. A connection opens when a step uses it."""

    def __init__(self, broker: Broker, vhost: str, first_node: int, recorder: Recorder) -> None:
        self.broker = broker
        self.vhost = vhost
        self.first_node = first_node
        self.recorder = recorder
        self.connections: dict[str, Amqp091 | Client] = {}
        self.steps: list[Step] = []

    async def connection(self, name: str) -> Amqp091 | Client:
        connection = self.connections.get(name)
        if connection is None or not connection.is_open:
            self.connections[name] = CLIENTS.get(name, Amqp091)(name, self.recorder)
            ports = self.broker.ports[name if name in OTHER_PROTOCOLS else "amqp"]
            node = self.first_node + "ab".index(OTHER_PROTOCOLS.get(name, name))
            await self.connections[name].open(ports[node % len(ports)], self.vhost)
        return self.connections[name]

    async def run(self, step: Step) -> None:
        """Runs a step, and waits for its reply."""
        self.steps.append(step)
        if step.client != "amqp10" and (step.operation == "basic.recover" or step.arguments.get("outcome") == "requeue"):
            self.recorder.has_nacked = True
        if step.operation == "policy":
            body = step.arguments["body"]
            status, _ = await self.broker.request("PUT" if body else "DELETE", self.policy_path(step), body)
            self.recorder.note("reply", status=status)
        elif step.operation not in ("expire", "fault"):
            connection = await self.connection(connection_of(step.client))
            await connection.run(step)

    def policy_path(self, step: Step) -> str:
        return f"{step.arguments['route']}/{self.vhost}/{step.arguments['name']}"

    async def count(self, queues: dict[str, dict[str, str]]) -> None:
        """Updates the counts of queues. `queues` has their names and types by the connection to use."""
        for name, kinds in queues.items():
            connection = await self.connection(name)
            for queue, count in (await connection.count(kinds)).items():
                self.recorder.seen[f"queue {queue}"] = [count]

    def take_observations(self) -> Observations:
        seen = self.recorder.seen
        self.recorder.seen = {}
        return seen

    def disconnect(self) -> None:
        for connection in self.connections.values():
            connection.end()

    async def clean_up(self) -> None:
        """Deletes what the steps have created, and returns the virtual host if it is certainly empty."""
        connection = await self.connection("a")
        is_empty = True
        for kind in ("queue", "exchange"):
            for name in sorted({step.arguments[kind] for step in self.steps if step.operation == f"{kind}.declare"}, reverse=True):
                reply = await connection.call(await connection.channel(PROBE), f"{kind}.delete", **{kind: name})
                is_empty &= reply.get("method") == f"{kind}.delete-ok"
        self.disconnect()
        latest = {self.policy_path(step): step for step in self.steps if step.operation == "policy"}
        for path in [path for path, step in latest.items() if step.arguments["body"]]:
            status, _ = await self.broker.request("DELETE", path)
            is_empty &= status in (204, 404)
        if is_empty:
            self.broker.idle_vhosts.append(self.vhost)
