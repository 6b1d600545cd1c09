"""The base of the asynchronous clients. They wait for events instead of polling, so that one process can run many programs."""

import asyncio
import collections
import os
from collections.abc import Callable
from typing import Any

from tests.differential.comparison import Observations, identity, normalize, normalize_first_delivery
from tests.differential.program import SHORT_TTL

# Seconds to wait for a reply. It includes a failover on a busy machine.
TIMEOUT = float(os.environ.get("SOCKET_TIMEOUT", "90"))


class Recorder:
    """Collects what the clients of one program see on one broker."""

    def __init__(self, short_ttl_ms: int) -> None:
        self.short_ttl = str(short_ttl_ms)
        self.seen: Observations = {}
        # The values with which the deliveries of each source are settled. They differ between the brokers.
        self.handles: dict[str, list[Any]] = collections.defaultdict(list)
        self.delivered: set[tuple[str, str]] = set()
        # Whether a client has requeued a message in another protocol than AMQP 1.0.
        self.has_nacked = False

    def note(self, stream: str, **fields: Any) -> None:
        event = normalize(fields)
        # Runs with different TTLs must be comparable.
        for field in event:
            if field.endswith(("expiration", "ttl")) and str(event[field]).removeprefix("S ") == self.short_ttl:
                event[field] = SHORT_TTL
        self.seen.setdefault(stream, []).append(event)

    def deliver(self, source: str, handle: Any, body: bytes, **fields: Any) -> None:
        self.handles[source].append(handle)
        self.note(source, body=body.rstrip(), size=len(body), **fields)
        event = self.seen[source][-1]
        message = identity(event)
        if message not in self.delivered:
            self.delivered.add(message)
            normalize_first_delivery(event)

    def handle(self, source: str, number: int) -> Any:
        return self.handles[source][number]


class Connection(asyncio.Protocol):
    """A socket to a broker on the loopback interface. A subclass decodes the input in `parse`."""

    def __init__(self, name: str, recorder: Recorder) -> None:
        self.name = name
        self.recorder = recorder
        self.buffer = b""
        self.is_open = False
        self.changed = asyncio.Event()
        self.transport: asyncio.Transport

    async def connect(self, port: int) -> None:
        self.transport, _ = await asyncio.get_running_loop().create_connection(lambda: self, "127.0.0.1", port)
        self.is_open = True

    def parse(self) -> bool:
        """Handles the first frame in `buffer`. Returns false if it is incomplete."""
        raise NotImplementedError

    def data_received(self, data: bytes) -> None:
        self.buffer += data
        while self.is_open and self.parse():
            pass
        self.changed.set()
        # Whether a client has requeued a message in another protocol than AMQP 1.0.
        self.has_nacked = False

    def connection_lost(self, exc: Exception | None) -> None:
        self.end(reason="the socket was closed" if exc is None or isinstance(exc, OSError) else repr(exc))

    def write(self, data: bytes) -> None:
        if self.is_open:
            self.transport.write(data)

    def end(self, **reason: Any) -> None:
        """Closes the socket, and records why."""
        if self.is_open:
            self.is_open = False
            self.recorder.note(f"closed {self.name}", **reason)
            self.transport.close()
            self.changed.set()
        # Whether a client has requeued a message in another protocol than AMQP 1.0.
        self.has_nacked = False

    async def until(self, condition: Callable[[], Any]) -> None:
        """Waits for a condition or the end of the connection. Raises `TimeoutError` after `TIMEOUT`."""
        async with asyncio.timeout(TIMEOUT):
            while self.is_open and not condition():
                self.changed.clear()
                await self.changed.wait()
