"""The drill's clients. Each runs on its own thread, and moves to a random node after an error, silence, or by chance."""

import collections
import contextlib
import itertools
import random
import threading
import time

from tests.mqtt import packets
from tests.mqtt.brokers import LOGIN
from tests.mqtt.client import Client, Disconnected
from tests.mqtt.history import Message
from tests.mqtt.packets import V5, Kind
from tests.stomp.wire import Closed, Stream

PORT = 1883
# In seconds. It is short, so that clients repeat their packets elsewhere while a faulted node still holds them.
SILENCE = 3
BROKEN = (Closed, Disconnected, OSError)
RETAINED = "retained"


def connect(node, client_id, version=V5, timeout=SILENCE, **options):
    client = Client(Stream(PORT, host=node.host, timeout=timeout), version)
    with contextlib.ExitStack() as stack:
        stack.callback(client.close)
        if client.login(client_id, login=LOGIN, **options).reason:
            raise Closed
        stack.pop_all()
    return client


def encode(message):
    return " ".join(map(str, message)).encode()


def decode(payload):
    sender, number, qos = payload.decode().split()
    return Message(sender, int(number), int(qos))


class Worker(threading.Thread):
    """Subclasses implement `resume` for a new connection, `handle` for a packet, and optionally `tick`."""

    is_persistent = True
    mean_seconds = 8

    def __init__(self, drill, name, version):
        super().__init__(name=name, daemon=True)
        self.drill = drill
        self.history = drill.history
        self.version = version
        self.chance = random.Random(f"{drill.seed} {name}")
        self.client = None
        self.has_session = False
        self.progress = 0
        self.is_ready = False
        self.node = None
        self.events = collections.Counter()

    def run(self):
        options = {"clean": False, "session_expiry": 3600} if self.is_persistent else {}
        while not self.drill.stop.wait(0.1):
            self.node = self.drill.gathering or self.chance.choice(self.drill.nodes)
            try:
                with contextlib.closing(connect(self.node, self.name, self.version, **options)) as self.client:
                    self.events["connections"] += 1
                    assert self.client.connack.session_present or not self.has_session, "the session was lost"
                    self.has_session = self.is_persistent
                    self.resume()
                    self.is_ready = True
                    self.serve()
            except BROKEN:
                self.events["broken connections"] += 1
            except Exception as error:
                self.history.defects.append(f"{self.name}: {error!r}")

    def serve(self):
        self.client.stream.socket.settimeout(0.05)
        heard = pinged = time.monotonic()
        until = heard + self.chance.expovariate(1 / self.mean_seconds) + 0.5
        while (now := time.monotonic()) < until and self.drill.gathering in (None, self.node) and not self.drill.stop.is_set():
            if now > heard + SILENCE:
                raise Closed
            if now > pinged + 1:
                pinged = now
                self.client.write(packets.packet(Kind.PINGREQ))
            self.tick()
            with contextlib.suppress(TimeoutError):
                packet = self.client.read()
                heard = time.monotonic()
                if packet.kind == Kind.DISCONNECT:
                    self.events[f"DISCONNECT {packet.reason:#x}"] += 1
                elif packet.kind != Kind.PINGRESP:
                    self.handle(packet)

    def tick(self):
        pass


class Publisher(Worker):
    """Keeps a window of messages in flight. It reuses few identifiers, so that stale QoS 2 state would lose a message."""

    def __init__(self, drill, name, version, qos, retain=False):
        super().__init__(drill, name, version)
        self.qos = qos
        self.retain = retain
        self.window = 1 if retain else 4
        self.numbers = itertools.count(1)
        self.unacknowledged = {}
        self.released = {}
        self.next_time = 0
        self.highest = 0
        self.is_paused = False

    def send(self, id, dup):
        topic = RETAINED if self.retain else f"data/{self.name}"
        self.client.send(topic, encode(self.unacknowledged[id]), self.qos, id, dup=dup, retain=self.retain)

    def resume(self):
        for id in self.released:
            self.client.ack(Kind.PUBREL, id)
        for id in self.unacknowledged:
            self.send(id, True)

    def tick(self):
        if time.monotonic() < self.next_time or self.is_paused:
            return
        self.next_time = time.monotonic() + 0.3
        for id in set(range(1, self.window + 1)) - self.unacknowledged.keys() - self.released.keys():
            self.unacknowledged[id] = Message(self.name, next(self.numbers), self.qos)
            self.history.sent.add(self.unacknowledged[id])
            self.send(id, False)

    def handle(self, packet):
        if packet.kind == Kind.PUBCOMP:
            del self.released[packet.id]
            return
        assert (packet.kind, packet.id) == (Kind.PUBACK if self.qos == 1 else Kind.PUBREC, next(iter(self.unacknowledged))), packet
        message = self.unacknowledged.pop(packet.id)
        if packet.reason >= 0x80:
            self.events[f"rejected with {packet.reason:#x}"] += 1
            return
        self.progress += 1
        self.highest = message.number
        if not self.retain:
            self.history.due.add(message)
        if self.qos == 2:
            self.released[packet.id] = None
            self.client.ack(Kind.PUBREL, packet.id)

    def is_idle(self):
        return not self.unacknowledged and not self.released


class Subscriber(Worker):
    """Accepts a QoS 2 message when it arrives, and ignores its identifier until PUBREL."""

    def __init__(self, drill, name, version, qos, group=None):
        super().__init__(drill, name, version)
        self.qos = qos
        self.is_persistent = qos > 0
        self.accepted = set()
        self.filter = f"$share/{group}/data/#" if group else "data/#"
        self.received = self.history.received[group or name]

    def resume(self):
        if not (self.is_ready and self.is_persistent):
            self.client.subscribe(self.filter, self.qos)
        while self.client.inbox:
            self.handle(self.client.next())

    def handle(self, packet):
        if packet.kind == Kind.PUBREL:
            self.accepted.discard(packet.id)
            return self.client.ack(Kind.PUBCOMP, packet.id)
        message = decode(packet.payload)
        assert packet.qos == min(self.qos, message.qos), packet
        assert packet.qos == 2 or packet.id not in self.accepted, f"the identifier of {packet} awaits PUBREL"
        if packet.id not in self.accepted:
            self.received.append(message)
            self.progress += 1
        if packet.qos == 2:
            self.accepted.add(packet.id)
        if packet.qos:
            self.client.ack(Kind.PUBACK if packet.qos == 1 else Kind.PUBREC, packet.id)


class RetainedReader(Worker):
    """Subscribes again and again, and notes each retained value with the lowest that is allowed."""

    is_persistent = False
    mean_seconds = 0.3

    def __init__(self, drill, name, version, writer):
        super().__init__(drill, name, version)
        self.writer = writer
        self.floor = 0

    def resume(self):
        self.floor = self.writer.highest
        self.client.subscribe(RETAINED, 0)
        while self.client.inbox:
            self.handle(self.client.next())

    def handle(self, packet):
        number = decode(packet.payload).number
        if packet.retain:
            self.history.retained.append((self.floor, number))
            self.progress += 1
        self.floor = max(self.floor, number)
