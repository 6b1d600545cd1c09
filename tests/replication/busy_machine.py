"""Clusters without any fault beside busy threads: three nodes must keep serving light traffic, and seven nodes must start."""

import argparse
import collections
import contextlib
import http.client
import os
import pathlib
import subprocess
import sys
import threading
import time
from collections.abc import Iterator

from tests.support.cluster import PERSISTENT, TIMEOUT, Cluster, Node, in_background
from tests.support.traffic import Traffic

# Times in seconds.
MAX_GAP = 10
REPORT_INTERVAL = 30
POLL_INTERVAL = 1
NEW_QUEUE_INTERVAL = 5
PUBLISH_PAUSE = 0.2

TRUE_ALARM = "cpu-starvation"
QUEUES = {
    "classic": {},
    "quorum": {"x-queue-type": "quorum"},
    "groups": {"x-message-groups": True},
    "stream": {"x-queue-type": "stream"},
}


@contextlib.contextmanager
def busy_threads(count: int) -> Iterator[list[int]]:
    """Runs processes that spin until the block or this process ends, and yields their IDs."""
    processes = [subprocess.Popen(["sh", "-c", f"while kill -0 {os.getpid()}; do :; done"]) for _ in range(count)]
    try:
        yield [process.pid for process in processes]
        assert all(process.poll() is None for process in processes), "a busy thread has ended"
    finally:
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()


def scheduling_group(pid: int) -> tuple[int, int, str]:
    """Linux divides the CPU among sessions and control groups first, so threads compete as equals only within one."""
    return os.getsid(pid), os.getpriority(os.PRIO_PROCESS, pid), pathlib.Path(f"/proc/{pid}/cgroup").read_text()


def check_competition(cluster: Cluster, busy: list[int]) -> None:
    """Fails unless the busy threads have kept the nodes waiting for the CPU."""
    pids = [node.live_pid() for node in cluster.nodes]
    assert len({scheduling_group(pid) for pid in pids + busy}) == 1, "the scheduler shields the nodes from the busy threads"
    ran_ns = waited_ns = 0
    for pid in pids:
        for thread in pathlib.Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                ran, waited, _ = (thread / "schedstat").read_text().split()
                ran_ns += int(ran)
                waited_ns += int(waited)
    print(f"the nodes' threads have run for {ran_ns / 1e9:.1f} s, and waited {waited_ns / 1e9:.1f} s for the CPU", flush=True)
    # The scheduler prefers threads that have slept, so they wait less than their share.
    threads_per_core = len(busy) / len(os.sched_getaffinity(0))
    assert waited_ns > ran_ns * threads_per_core / 10, "the busy threads have not delayed the nodes"


def use_new_queue(name: str, arguments: dict, publisher: Node, consumer: Node) -> tuple[float, str]:
    """Passes one message through a new queue, so that no later one can hide a lost wake-up. Returns the slowest step's time and name."""
    steps = []

    @contextlib.contextmanager
    def timed(step: str) -> Iterator[None]:
        begin = time.monotonic()
        yield
        steps.append((time.monotonic() - begin, f"{step} {name}"))

    with publisher.channel(confirm=True) as publishing, consumer.channel() as consuming:
        with timed("declare"):
            publishing.queue_declare(name, durable=True, arguments=arguments)
        with timed("publish to"):
            publishing.basic_publish("", name, name.encode(), PERSISTENT, mandatory=True)
        with timed("consume from"):
            consuming.basic_qos(prefetch_count=1)
            offset = {"x-stream-offset": "first"} if arguments == QUEUES["stream"] else None
            method, _, body = next(consuming.consume(name, arguments=offset, inactivity_timeout=TIMEOUT))
        assert body == name.encode(), f"{name} has delivered {body}: {publisher.queue(name)}"
        consuming.basic_ack(method.delivery_tag)
        consuming.cancel()
        with timed("delete"):
            publishing.queue_delete(name)
    return max(steps)


class Soak:
    """The clients of a cluster, and their observations. A failure does not end the run."""

    def __init__(self, nodes: list[Node]):
        self.nodes = nodes
        self.failures: list[str] = []
        # The number of responses that had each alarm.
        self.alarms: collections.Counter[str] = collections.Counter()
        # The duration of the slowest step of each new queue.
        self.new_queues: list[float] = []
        self.ended = threading.Event()
        self.traffic = [Traffic(queue, arguments, self.node(index).uri, self.node(index + 1).uri, PUBLISH_PAUSE)
                        for index, (queue, arguments) in enumerate(QUEUES.items())]
        self.begin = time.monotonic()

    def node(self, index: int) -> Node:
        return self.nodes[index % len(self.nodes)]

    def log(self, text: str) -> None:
        print(f"{time.monotonic() - self.begin:6.0f} s  {text}", flush=True)

    def fail(self, *failures: str) -> None:
        for failure in failures:
            if failure not in self.failures:
                self.failures.append(failure)
                self.log(f"FAILED: {failure}")

    def use_new_queues(self) -> None:
        number = 0
        while not self.ended.is_set():
            kind, arguments = list(QUEUES.items())[number % len(QUEUES)]
            name = f"{kind}-{number}"
            try:
                seconds, step = use_new_queue(name, arguments, self.node(number), self.node(number // len(self.nodes)))
                self.new_queues.append(seconds)
                if seconds > MAX_GAP:
                    self.fail(f"it took {seconds:.1f} s to {step}")
            except Exception as error:
                self.fail(f"the clients of {name}: {error!r}")
            number += 1
            self.ended.wait(NEW_QUEUE_INTERVAL)

    def watch_alarms(self) -> None:
        while not self.ended.wait(POLL_INTERVAL):
            for node in self.nodes:
                try:
                    # Unlike /health, this route also lists the alarms while the node does not serve.
                    rows = node.get("/api/nodes")["nodes"]
                except (OSError, http.client.HTTPException) as error:
                    self.fail(f"{node.name} does not report its alarms: {error!r}")
                    continue
                alarms = [(row["name"], alarm.partition(":")[0]) for row in rows for alarm in row["alarms"]]
                self.alarms.update({alarm for _, alarm in alarms})
                self.fail(*(f"{name} has the alarm {alarm}" for name, alarm in alarms if alarm != TRUE_ALARM))

    def report(self) -> None:
        now = time.monotonic()
        parts = []
        for traffic in self.traffic:
            gap = traffic.longest_gap(self.begin, now)
            parts.append(f"{traffic.queue} {len(traffic.confirms)}/{len(traffic.deliveries)}/{gap:.1f} s")
            self.fail(*traffic.errors())
            if gap > MAX_GAP:
                self.fail(f"{traffic.queue} has had a gap of more than {MAX_GAP} s")
        new = f"{len(self.new_queues)} new queues, slowest step {max(self.new_queues, default=0):.1f} s"
        self.log(f"{', '.join(parts)}; {new}; alarms {dict(self.alarms)}; load {os.getloadavg()[0]:.0f}")

    def run(self, seconds: float) -> None:
        self.log("each queue's confirms/deliveries/longest gap so far:")
        workers = [in_background(self.use_new_queues), in_background(self.watch_alarms)]
        while (left := self.begin + seconds - time.monotonic()) > 0:
            time.sleep(min(left, REPORT_INTERVAL))
            self.report()
            for worker in filter(lambda it: it.done(), workers):
                worker.result()
        self.ended.set()
        for traffic in self.traffic:
            if undelivered := traffic.finish(MAX_GAP):
                row = self.node(0).queue(traffic.queue)
                self.fail(f"{traffic.queue} has not delivered {len(undelivered)} messages, from number {undelivered[0]}: {row}")
            self.fail(*traffic.errors())
        for worker in workers:
            worker.result(2 * TIMEOUT)


def serve(busy: list[int], minutes: float) -> list[str]:
    """Returns the failures of three nodes under light traffic."""
    with Cluster() as cluster:
        print(f"three nodes run in {cluster.data}", flush=True)
        check_competition(cluster, busy)
        soak = Soak(cluster.nodes)
        soak.run(60 * minutes)
        check_competition(cluster, busy)
        print("leaders:", {row["name"]: row["leaders"] for row in cluster.nodes[0].get("/api/balance")["nodes"]})
        if soak.failures:
            print(cluster.describe("/health"))
        return soak.failures


def start_seven(busy: list[int]) -> None:
    """Starts seven nodes, and uses each."""
    begin = time.monotonic()
    with Cluster(nodes=7) as cluster:
        print(f"seven nodes have started in {time.monotonic() - begin:.0f} s", flush=True)
        for node in cluster.nodes:
            in_background(lambda: use_new_queue(node.name, {}, node, node)).result(2 * TIMEOUT)
        check_competition(cluster, busy)


def main() -> None:
    """Runs it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=30, help="the duration of the traffic")
    parser.add_argument("--threads", type=int, default=50, help="the number of busy threads")
    parser.add_argument("--only", choices=["serve", "start"])
    options = parser.parse_args()
    # All children inherit this, so the load is the same on a larger machine.
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:2])
    with busy_threads(options.threads) as busy:
        failures = [] if options.only == "start" else serve(busy, options.minutes)
        if options.only != "serve":
            start_seven(busy)
    sys.exit("\n".join(failures) or None)


if __name__ == "__main__":
    main()
