"""Writes and reads one stream through each protocol.

`write` returns when the records are confirmed. `subscribe` returns when the start of the read is fixed, with an iterator
over offsets, keys and values.
"""

import contextlib
import datetime
import gzip
import socket
import time

import pika
from confluent_kafka import Consumer, KafkaException, TopicPartition
from tests.amqp10 import wire as amqp10
from tests.kafka import wire as kafka
from tests.shared_log.model import Read, Record
from tests.stomp import wire as stomp
from tests.stream import wire as stream
from tests.support.cluster import TIMEOUT, NotYet, confirming, eventually

KEY = "x-kafka-key"
TOMBSTONE = "x-kafka-tombstone"
COLOR = "x-stream-filter-value"


def headers(record: Record, is_routed: bool = False) -> dict:
    """The key of a routed message is its routing key."""
    fields = {KEY: not is_routed and record.key, TOMBSTONE: record.value is None, COLOR: record.color}
    return {name: value for name, value in fields.items() if value}


def received(offset, fields: dict, exchange: str, routing_key: str, body: bytes) -> tuple:
    return int(offset), fields.get(KEY) or (exchange and routing_key) or None, None if fields.get(TOMBSTONE) else body


def received_sections(offset: int, message: amqp10.Message) -> tuple:
    fields = message.annotations or {}
    return received(offset, fields, fields.get("x-exchange"), fields.get("x-routing-key"), message.data)


class Protocol(contextlib.ExitStack):
    """A client of one node. The stream is bound to a fanout exchange of the same name."""

    STARTS = ("first", "last", "next", "offset", "time")
    FILTERS = True
    WRITES_BATCHES = False
    WRITES_TOMBSTONES = True

    def __init__(self, cluster, node, name: str, random):
        super().__init__()
        self.cluster = cluster
        self.node = node
        self.name = name
        self.random = random

    def keep(self, client):
        return self.enter_context(contextlib.closing(client))

    def prefetch(self) -> int:
        return self.random.choice([1, 3, 100])


class Amqp091(Protocol):
    def write(self, records: list[Record]) -> None:
        channel = confirming(self.keep(self.node.connect(heartbeat=0)))
        for record in records:
            is_routed = self.random.random() < 0.5
            route = (self.name, record.key or "") if is_routed else ("", self.name)
            channel.basic_publish(*route, record.value or b"", pika.BasicProperties(headers=headers(record, is_routed)))

    def subscribe(self, read: Read):
        start = datetime.datetime.fromtimestamp(read.at, datetime.UTC) if read.start == "time" else read.at
        arguments = {"x-stream-offset": read.start if start is None else start}
        if read.filter:
            arguments |= {"x-stream-filter": list(read.filter.colors), "x-stream-match-unfiltered": read.filter.unfiltered}
        connection = self.keep(self.node.connect(heartbeat=0))
        arrived = []
        channel = connection.channel()
        channel.basic_qos(prefetch_count=self.prefetch())
        channel.basic_consume(self.name, lambda _, *delivery: arrived.append(delivery), arguments=arguments)

        def take():
            deadline = time.monotonic() + TIMEOUT
            while not arrived:
                assert time.monotonic() < deadline, "no delivery"
                connection.process_data_events(1)
            method, properties, body = arrived.pop(0)
            channel.basic_ack(method.delivery_tag)
            return received(properties.headers["x-stream-offset"], properties.headers, method.exchange, method.routing_key, body)

        return iter(take, None)


class Amqp10(Protocol):
    def connect(self) -> amqp10.Client:
        return self.keep(amqp10.Client(self.node.port))

    def write(self, records: list[Record]) -> None:
        client = self.connect()
        for record in records:
            is_routed = bool(record.key) and self.random.random() < 0.5
            sender = client.sender(f"/exchanges/{self.name}/{record.key}" if is_routed else f"/queues/{self.name}")
            assert sender.publish(amqp10.message(record.value or b"", annotations=headers(record, is_routed))) == ["accepted"]

    def subscribe(self, read: Read):
        start = amqp10.timestamp(read.at * 1000) if read.start == "time" else amqp10.ulong(read.at) if read.start == "offset" else read.start
        filters = {"rabbitmq:stream-offset-spec": start}
        if read.filter:
            filters |= {"rabbitmq:stream-filter": list(read.filter.colors), "rabbitmq:stream-match-unfiltered": read.filter.unfiltered}
        client = self.connect()
        credit = self.prefetch()
        link = client.receiver(f"/queues/{self.name}", filter=amqp10.symbolic({key: amqp10.Described(key, it) for key, it in filters.items()}))

        def take():
            if link.count % credit == 0:
                link.grant(credit)
            message = link.receive()
            client.settle("accepted", message.id)
            return received_sections(message.annotations["x-stream-offset"], message)

        client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return iter(take, None)


class Stomp(Protocol):
    WRITES_TOMBSTONES = False

    def connect(self) -> stomp.Client:
        client = self.keep(stomp.Client(stomp.Stream(self.cluster.ports[self.node.name, "stomp"])))
        assert client.login().command == "CONNECTED"
        return client

    def write(self, records: list[Record]) -> None:
        client = self.connect()
        for record in records:
            client.send(f"/amq/queue/{self.name}", record.value, persistent="true", **headers(record))

    def subscribe(self, read: Read):
        fields = {"x-stream-offset": {"offset": f"offset={read.at}", "time": f"timestamp={read.at}"}.get(read.start, read.start)}
        if read.filter:
            fields |= {"x-stream-filter": ",".join(read.filter.colors), "x-stream-match-unfiltered": str(read.filter.unfiltered).lower()}
        client = self.connect()
        client.subscribe(f"/amq/queue/{self.name}", ack="client-individual", prefetch_count=self.prefetch(), **fields)

        def take():
            frame = client.next()
            assert frame.command == "MESSAGE", frame
            client.write("ACK", id=frame.headers["ack"])
            _, kind, exchange, key, *_ = [*frame.headers["destination"].split("/"), ""]
            return received(frame.headers["x-stream-offset"], frame.headers, kind == "exchange" and exchange, key, frame.body)

        return iter(take, None)


class Stream(Protocol):
    WRITES_BATCHES = True

    def connect(self) -> stream.Client:
        return self.keep(stream.Client(self.cluster.ports[self.node.name, "stream"]))

    def write(self, records: list[Record], form: str | None = None) -> None:
        """The records of a sub-batch must have the same color."""
        forms = ["row", "named", *["plain", "gzip"] * (len({it.color for it in records}) == 1)]
        form = form or self.random.choice(forms)
        client = self.connect()
        assert client.code("declare_publisher", stream.u8(0), f"p{self.random.random()}" * (form == "named"), self.name) == stream.OK
        messages = [amqp10.message(it.value or b"", annotations=headers(it._replace(color=None))) for it in records]
        match form:
            case "plain":
                entries = [stream.sub_batch(messages)]
            case "gzip":
                entries = [stream.sub_batch(messages, 1, gzip.compress)]
            case _:
                entries = list(map(stream.entry, messages))
        client.publish(0, list(enumerate(entries, 1)), [it.color or "" for it in records[:len(entries)]])

    def subscribe(self, read: Read):
        named = {"first": stream.FIRST, "last": stream.LAST, "next": stream.NEXT}
        start = named.get(read.start) or (stream.offset(read.at) if read.start == "offset" else stream.timestamp(read.at * 1000))
        properties = {}
        if read.filter:
            properties = {f"filter.{nth}": color for nth, color in enumerate(read.filter.colors)}
            properties["match-unfiltered"] = str(read.filter.unfiltered).lower()
        client = self.connect()
        start_of_stream = self.enter_context(Kafka(self.cluster, self.node, self.name, self.random)).bound(-2)
        assert client.subscribe(0, self.name, start, self.prefetch(), **properties) == stream.OK

        def take():
            while True:
                for first, header, data in client.chunk():
                    messages = [data]
                    if header:
                        reader = stream.Reader(memoryview(gzip.decompress(data) if header[0] & 0x70 else data))
                        messages = [bytes(reader.take(reader.unpack("I"))) for _ in range(header[1])]
                    for offset, message in enumerate(messages, first):
                        # The protocol leaves it to the client to drop the start of a chunk, but deleted messages must not arrive.
                        if read.start != "offset" or not start_of_stream <= offset < read.at:
                            yield received_sections(offset, amqp10.Message([Transfer(message)]))
                client.send("credit", stream.u8(0), stream.u16(1))

        return take()


class Transfer:
    """Presents an encoded message to the AMQP 1.0 client's decoder."""

    def __init__(self, payload: bytes):
        self.id = None
        self.payload = payload


class Kafka(Protocol):
    STARTS = ("first", "next", "offset", "time")
    FILTERS = False
    WRITES_BATCHES = True

    def connect(self) -> kafka.Client:
        return self.enter_context(kafka.Client(f"127.0.0.1:{self.cluster.ports[self.node.name, 'kafka']}"))

    def bound(self, which: int) -> int:
        """The stream's end (-1) or start (-2)."""
        connection = self.connect()
        return eventually("led", lambda: (found := connection.list_offset(self.name, which))[0] == 0 and found)[2]

    def write(self, records: list[Record]) -> None:
        def sized(data: bytes | None) -> bytes:
            return kafka.varint(-1) if data is None else kafka.varint(len(data)) + data

        def encode(delta: int, record: Record) -> bytes:
            fields = kafka.varint(1) + sized(COLOR.encode()) + sized(record.color.encode()) if record.color else kafka.varint(0)
            return sized(b"\0\0" + kafka.varint(delta) + sized(record.key and record.key.encode()) + sized(record.value) + fields)

        now = int(time.time() * 1000)
        batch = kafka.batch(*(encode(*it) for it in enumerate(records)), attributes=self.random.randrange(2), times=(now, now))
        error, _ = self.connect().produce(self.name, batch)
        assert error == 0, error

    def subscribe(self, read: Read):
        config = {"group.id": "unused", "enable.auto.commit": False, "check.crcs": True, "fetch.wait.max.ms": 10,
                  "isolation.level": "read_committed", "auto.offset.reset": "earliest", "fetch.error.backoff.ms": 10}
        consumer = self.keep(Consumer(self.cluster.config(config)))
        offset = consumer.get_watermark_offsets(TopicPartition(self.name, 0), TIMEOUT)[1] if read.start == "next" else read.at

        def take():
            position = TopicPartition(self.name, 0, -2 if offset is None else offset * 1000 if read.start == "time" else offset)
            consumer.assign(consumer.offsets_for_times([position], TIMEOUT) if read.start == "time" else [position])
            while True:
                record = consumer.poll(TIMEOUT)
                assert record is not None, "no record"
                if record.error():
                    raise KafkaException(record.error())
                yield record.offset(), record.key() and record.key().decode(), record.value()

        return take()


class Browser(Protocol):
    STARTS = ("first", "offset", "time")
    FILTERS = False

    def page(self, path: str) -> dict:
        """The node reports a partition as unavailable if its leader needs more than a few seconds."""
        found = self.node.get(path)
        if found["unavailable"]:
            raise NotYet(found["unavailable"])
        return found

    def subscribe(self, read: Read):
        start = {"first": "", "offset": f"&offset={read.at}", "time": f"&time={read.at}000"}[read.start]
        path = cursor = f"/api/streams/%2F/{self.name}/records?truncate={1 << 20}&count={self.random.choice([7, 500])}{start}"
        while cursor:
            found = eventually("available", lambda: self.page(cursor))
            assert not found["unreadable"], found
            for it in found["records"]:
                yield it["offset"], it["key"] and it["key"]["data"], it["value"] and it["value"]["data"].encode()
            cursor = found["next"] and f"{path}&cursor={found['next']}"


WRITERS = [Amqp091, Amqp10, Stomp, Stream, Kafka]
READERS = [*WRITERS, Browser]
