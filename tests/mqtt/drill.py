"""Runs publishers, sessions, retained messages and wills while nodes are killed, frozen and partitioned, and checks the history."""

import argparse
import collections
import contextlib
import itertools
import random
import sys
import threading
import time

from tests.mqtt.history import History, Message, check
from tests.mqtt.packets import V3, V5
from tests.mqtt.workload import BROKEN, PORT, RETAINED, Publisher, RetainedReader, Subscriber, connect, decode, encode
from tests.stomp.wire import Closed
from tests.support import machines
from tests.support.cluster import TIMEOUT, NotYet, eventually


class Nodes(machines.Machines):
    def run(self, node, **environment):
        super().run(node, WARREN_MQTT__LISTEN=f"{node.host}:{PORT}", **environment)

    def leader(self):
        """The node that leads the state stream, and so publishes wills."""
        return self.named(eventually("led", lambda: self.nodes[0].queue("amq.mqtt.state")["leader"]))


def connected(node, client_id, **options):
    def attempt():
        with contextlib.suppress(Closed):
            return connect(node, client_id, timeout=TIMEOUT, **options)

    return eventually(f"connected to {node.name}", attempt)


class Drill:
    def __init__(self, cluster, seed):
        self.cluster = cluster
        self.nodes = cluster.nodes
        self.seed = seed
        self.history = History()
        self.stop = threading.Event()
        self.device_numbers = itertools.count()
        # The node to which all workers move, if any.
        self.gathering = None
        self.writer = Publisher(self, "writer", V5, 1, retain=True)
        self.publishers = [self.writer] + [Publisher(self, f"p{version}{qos}", version, qos) for version in (V3, V5) for qos in (1, 2)]
        self.subscribers = [Subscriber(self, f"session{version}", version, 2) for version in (V3, V5)]
        self.subscribers += [Subscriber(self, f"member{number}", V5, 1, "shared") for number in range(2)]
        self.subscribers += [Subscriber(self, "direct", V3, 0)]
        self.readers = [RetainedReader(self, f"reader{number}", V5, self.writer) for number in range(3)]
        self.subscribers += self.readers
        self.workers = self.publishers + self.subscribers

    def wait_for_progress(self, workers=None):
        goals = {worker: worker.progress + 5 for worker in workers or self.workers if not worker.name.startswith("member")}

        def has_progressed():
            if stalled := [worker.name for worker, goal in goals.items() if worker.progress < goal]:
                raise NotYet(stalled, self.history.defects[-3:])
            return True

        eventually("progressing", has_progressed, 2 * TIMEOUT)

    def device(self, node):
        """An idle connection with a will."""
        will = Message(f"device{next(self.device_numbers)}", 0, 2)
        self.history.sent.add(will)
        return node, will, connected(node, will.sender, will={"topic": "data/wills", "payload": encode(will), "qos": 2})

    def fault(self, kind, victim, seconds, gathers):
        """With `gathers`, all workers are connected to the victim, which then holds packets that they resend elsewhere."""
        if gathers:
            self.gathering = victim
            eventually("gathered", lambda: all(worker.node is victim for worker in self.workers))
            self.wait_for_progress()
        devices = [self.device(node) for node in self.nodes for _ in range(2)]
        with self.cluster.fault(kind, victim):
            self.gathering = None
            time.sleep(seconds)
            if gathers:
                # A late write of the victim would be hidden by the writer's next value.
                self.wait_for_progress([self.writer])
                self.writer.is_paused = True
            if kind == "kill":
                wills = {will for node, will, _ in devices if node is victim}
                eventually("published by the survivors", lambda: wills <= set(self.subscribers[0].received))
        eventually("healthy", self.cluster.is_healthy, 2 * TIMEOUT)
        self.wait_for_progress(self.readers)
        self.writer.is_paused = False
        self.wait_for_progress()
        for index, (node, will, client) in enumerate(devices):
            with contextlib.closing(client):
                is_open = is_answering(client)
                if is_open and index % 2:
                    client.disconnect()
                (self.history.discarded if is_open and index % 2 else self.history.due).add(will)
                if not is_open and node is not victim:
                    print(f"    {node.name} closed an idle connection", flush=True)

    def run(self, faults):
        chance = random.Random(self.seed)
        for worker in self.subscribers:
            worker.start()
        eventually("subscribed", lambda: all(worker.is_ready for worker in self.subscribers))
        for worker in self.publishers:
            worker.start()
        self.wait_for_progress()
        # Each kind of fault hits the leader of the state stream first, and then random nodes.
        for number, kind in zip(range(faults), itertools.cycle(machines.FAULTS)):
            leader = self.cluster.leader()
            victim = leader if number < len(machines.FAULTS) else chance.choice(self.nodes)
            seconds = chance.uniform(1, 9)
            print(f"{kind} {victim.name}{' (the leader of the state stream)' * (victim is leader)} for {seconds:.1f} s", flush=True)
            self.fault(kind, victim, seconds, gathers=number % 4 > 0)
        for worker in self.publishers:
            worker.is_paused = True
        eventually("acknowledged", lambda: all(worker.is_idle() for worker in self.publishers))
        lists = [messages for name, messages in self.history.received.items() if name != "direct"]
        # The check reports what is still missing then.
        with contextlib.suppress(TimeoutError):
            eventually("received", lambda: all(self.history.due <= set(messages) for messages in lists))
            eventually("drained", lambda: not any(it["messages"] for it in self.nodes[0].get("/api/queues") if it["name"].startswith("mqtt-")))
        for node in self.nodes:
            with contextlib.closing(connected(node, "final")) as client:
                self.history.retained.append((self.writer.highest, decode(client.subscribe(RETAINED, 0).next().payload).number))


def is_answering(client):
    with contextlib.suppress(*BROKEN, AssertionError):
        client.ping()
        return True
    return False


def report(drill):
    history = drill.history
    violations = check(drill.history)
    wills = sum(message.sender.startswith("device") for message in history.due)
    print(f"{len(history.due) - wills} acknowledged messages, {wills} due and {len(history.discarded)} discarded wills, "
          f"{len(history.retained)} reads of the retained value")
    print(dict(sum((worker.events for worker in drill.workers), collections.Counter())))
    for kind, cases in violations.items():
        print(f"VIOLATION: {kind} ({len(cases)} cases), such as {cases[:5]}")
    assert not violations


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--faults", type=int, default=9)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if not machines.enter():
        sys.exit("the drill needs network namespaces, which this system does not allow")
    with Nodes("policy = []") as cluster:
        drill = Drill(cluster, options.seed)
        try:
            drill.run(options.faults)
        finally:
            drill.stop.set()
            for worker in filter(threading.Thread.is_alive, drill.workers):
                worker.join()
            report(drill)
    print(f"test result: ok. seed {options.seed}, {options.faults} faults")


if __name__ == "__main__":
    main()
