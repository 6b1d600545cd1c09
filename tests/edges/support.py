"""The numbers that are tried for every setting, and the checks of a cluster that runs with them."""

import pathlib
import socketserver
import time
from collections.abc import Callable

from tests.support.cluster import CONNECTION_ERRORS, PERSISTENT, Cluster, Node, NotYet, eventually, in_background
from tests.support.processes import check_no_panic, cpu_seconds

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
I64_MAX = 2**63 - 1
U64_MAX = 2**64 - 1
# The ends of the integer types that TOML and AMQP can carry, and their neighbours.
INTEGERS = (-1, 0, 1, 255, 256, 2**16 - 1, 2**16, 2**31 - 1, 2**31, 2**32 - 1, 2**32, I64_MAX)
# The part of a core that an idle node may use. A busy loop takes more even on a machine with much other work.
IDLE_CORES = 0.1
# The same for a node whose timers are as short as they can be. It renews its lease dozens of times per second.
SHORT_TIMER_CORES = 0.25
# The allowance for each idle link, which polls, checks its bindings or reconnects. It is about twice what a link uses.
LINK_CORES = 0.003
IDLE_SECONDS = 2.0
MAX_ATTEMPTS_PER_SECOND = 4
# The keys of policies, queues and links with values at which a message may leave its queue before it is delivered.
DISCARDING = {"message-ttl": {0, 1}, "expires": {1}, "max-length": {0}, "max-length-bytes": {0, 1}, "max-age": {0, 1},
              "src-delete-after": {0}}


def may_discard(key: str, number: float) -> bool:
    return number in DISCARDING.get(key.removeprefix("x-"), ())


def edges(accepted: list[int]) -> list[int]:
    """The lowest and the highest of these numbers, and 0 and 1 if they are among them."""
    return sorted({min(accepted), max(accepted)} | {0, 1} & set(accepted))


def persist(cluster: Cluster, what: str, attempt: Callable[[], object], errors: tuple[type[Exception], ...] = ()) -> None:
    """Repeats an attempt until it succeeds, because the shortest timeouts expire now and then on a busy machine."""

    def look() -> bool:
        check_no_panic(*cluster.data.glob("node-*/log"))
        try:
            attempt()
        except (AssertionError, *CONNECTION_ERRORS, *errors) as error:
            raise NotYet(repr(error)) from error
        return True

    eventually(what, look, interval=0.2)


def round_trip(node: Node, queue: str, arguments: dict | None = None, delivers: bool = True) -> None:
    """Publishes one byte to a durable queue, receives it, and returns it. This needs one connection with one channel."""
    with node.channel(confirm=True, blocked_connection_timeout=10) as channel:
        channel.queue_declare(queue, durable=True, arguments=arguments)
        channel.basic_qos(prefetch_count=1)
        channel.basic_publish("", queue, b"m", PERSISTENT)
        if not delivers:
            return
        is_stream = (arguments or {}).get("x-queue-type") == "stream"
        start = {"x-stream-offset": "first"} if is_stream else None
        delivery, _, body = next(channel.consume(queue, arguments=start, inactivity_timeout=10))
        assert body == b"m", f"{queue} has delivered {body}"
        if not is_stream:
            channel.basic_nack(delivery.delivery_tag)


def check_idle(cluster: Cluster, max_cores: float = IDLE_CORES) -> None:
    """Waits for a period in which no node uses more than `max_cores`, and checks that none has panicked."""

    def is_idle() -> bool:
        check_no_panic(*cluster.data.glob("node-*/log"))
        before = {node.pid: cpu_seconds([node.pid]) for node in cluster.nodes}
        time.sleep(IDLE_SECONDS)
        cores = max(cpu_seconds([pid]) - seconds for pid, seconds in before.items()) / IDLE_SECONDS
        if cores > max_cores:
            raise NotYet(f"a node uses {cores:.0%} of a core")
        return True

    eventually("idle", is_idle)


class ClosingServer(socketserver.TCPServer):
    """Stands for a broker that is down: it closes every connection, and counts them."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.uri = f"amqp://user:password@127.0.0.1:{self.server_address[1]}"
        self.connections = 0
        in_background(self.serve_forever)

    def finish_request(self, *_: object) -> None:
        self.connections += 1

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def check_paced(self, links: int) -> None:
        """Checks that this many links have tried to connect, and that they pause between their attempts."""
        eventually("connected to", lambda: self.connections >= links)
        before = self.connections
        began = time.monotonic()
        time.sleep(IDLE_SECONDS)
        rate = (self.connections - before) / (time.monotonic() - began)
        assert rate <= MAX_ATTEMPTS_PER_SECOND * links, f"{links} links connect {rate:.0f} times per second"
