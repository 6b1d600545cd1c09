"""One third-party client per protocol. Each runs in its own process, because they need different interpreters.

    client.py PROTOCOL PORT send    < {"queues": [NAME], "message": MESSAGE}
    client.py PROTOCOL PORT receive < {"queues": {NAME: COUNT}}

Input and output are Python literals. A message is a dictionary whose keys are `body`, the names of properties, `header NAME`,
and in AMQP 1.0 `annotation NAME`. The name of a stream begins with `stream`. A protocol that has exchanges sends to
`amq.topic` with the name as the routing key. MQTT receives from the session with that name.
"""

import ast
import asyncio
import queue
import sys
import uuid

TIMEOUT = 60


def section(message, prefix):
    return {key.removeprefix(prefix): value for key, value in message.items() if key.startswith(prefix)}


def prefixed(prefix, fields):
    return {f"{prefix}{name}": value for name, value in (fields or {}).items()}


def properties(message):
    return {key.replace("-", "_"): value for key, value in message.items() if " " not in key and key != "body"}


def plain(message):
    """Replaces the libraries' subclasses of built-in types, which have no literals."""

    def convert(value):
        kind = next((kind for kind in (bool, int, str) if isinstance(value, kind)), None)
        return kind(value) if kind else bytes(value) if isinstance(value, memoryview) else value

    return {key: convert(value) for key, value in message.items()}


def is_stream(name):
    return name.startswith("stream")


class Amqp091:
    def __init__(self, port):
        import pika

        self.pika = pika
        self.connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port))

    def send(self, name, message):
        channel = self.connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("amq.topic", name, message["body"], self.pika.BasicProperties(headers=section(message, "header "), **properties(message)))

    def receive(self, name, count):
        with self.connection.channel() as channel:
            channel.basic_qos(prefetch_count=count)
            deliveries = channel.consume(name, arguments={"x-stream-offset": "first"} if is_stream(name) else {}, inactivity_timeout=TIMEOUT)
            for _, (_, found, body) in zip(range(count), deliveries):
                own = {key.replace("_", "-"): value for key, value in vars(found).items() if value is not None and key != "headers"}
                yield {"body": body} | own | prefixed("header ", found.headers)


class Amqp10:
    """Proton shows times in seconds, and its default for an absent field."""

    def __init__(self, port):
        import proton
        import proton.reactor
        import proton.utils

        self.proton = proton
        self.connection = proton.utils.BlockingConnection(f"amqp://guest:guest@127.0.0.1:{port}", TIMEOUT, allowed_mechs="PLAIN")

    def send(self, name, message):
        own = properties(message)
        own |= {"id": own.pop("message_id"), "ttl": own["ttl"] / 1000, "creation_time": own["creation_time"] / 1000}
        annotations = {self.proton.symbol(key): value for key, value in section(message, "annotation ").items()}
        sent = self.proton.Message(message["body"], inferred=True, properties=section(message, "header "), annotations=annotations, **own)
        self.connection.create_sender(f"/exchanges/amq.topic/{name}").send(sent)

    def receive(self, name, count):
        key = self.proton.symbol("rabbitmq:stream-offset-spec")
        options = self.proton.reactor.Filter({key: self.proton.Described(key, "first")}) if is_stream(name) else None
        receiver = self.connection.create_receiver(f"/queues/{name}", credit=count, options=options)
        for _ in range(count):
            found = receiver.receive()
            assert found.inferred, "the body is not a data section"
            names = ("content-type", "content-encoding", "correlation-id", "reply-to", "group-id", "user-id", "durable", "priority")
            own = {name: getattr(found, name.replace("-", "_")) for name in names}
            own |= {"message-id": found.id, "ttl": round(found.ttl * 1000), "creation-time": round(found.creation_time * 1000)}
            own = {key: value for key, value in own.items() if value and value != "None" and (key, value) != ("priority", 4)}
            yield {"body": found.body} | own | prefixed("header ", found.properties) | prefixed("annotation ", found.annotations)
        receiver.close()


class Stomp:
    def __init__(self, port):
        import stomp

        self.frames = queue.Queue()
        listener = stomp.ConnectionListener()
        listener.on_message = listener.on_receipt = listener.on_error = self.frames.put
        self.connection = stomp.Connection12([("127.0.0.1", port)], vhost="/", auto_decode=False)
        self.connection.set_listener("", listener)
        self.connection.connect("guest", "guest", wait=True)

    def send(self, name, message):
        self.connection.send(f"/topic/{name}", message["body"], headers=section(message, "header "), receipt="sent")
        assert self.frames.get(timeout=TIMEOUT).cmd == "RECEIPT"

    def receive(self, name, count):
        offset = {"x-stream-offset": "first"} if is_stream(name) else {}
        self.connection.subscribe(f"/amq/queue/{name}", name, ack="client", headers={"prefetch-count": count} | offset)
        for _ in range(count):
            frame = self.frames.get(timeout=TIMEOUT)
            yield {"body": frame.body} | prefixed("header ", frame.headers)


class Stream:
    HEADER = ("durable", "priority", "ttl")

    def __init__(self, port):
        import rstream

        self.rstream = rstream
        self.login = {"host": "127.0.0.1", "port": port, "username": "guest", "password": "guest"}

    def send(self, name, message):
        from rstream._pyamqp.message import Header, Properties

        async def run():
            own = properties(message)
            header = Header(**{key: own.pop(key) for key in self.HEADER})
            sent = self.rstream.AMQPMessage(body=message["body"], header=header, properties=Properties(**own),
                                            application_properties=section(message, "header "),
                                            message_annotations=section(message, "annotation "))
            async with self.rstream.Producer(**self.login) as producer:
                await producer.send_wait(name, sent)

        asyncio.run(run())

    def receive(self, name, count):
        async def run():
            found = asyncio.Queue()
            async with self.rstream.Consumer(**self.login) as consumer:
                await consumer.subscribe(name, lambda message, _: found.put_nowait(message), decoder=self.rstream.amqp_decoder)
                return [await asyncio.wait_for(found.get(), TIMEOUT) for _ in range(count)]

        def text(value):
            """The library decodes strings and symbols as bytes."""
            return value.decode() if isinstance(value, bytes) and value.isascii() else value

        for found in asyncio.run(run()):
            header = {key: getattr(found.header, key, None) for key in self.HEADER}
            own = {key.replace("_", "-"): value for key, value in (header | found.properties._asdict()).items() if value}
            for prefix, fields in (("header ", found.application_properties), ("annotation ", found.message_annotations)):
                own |= {prefix + text(key): value for key, value in (fields or {}).items()}
            yield {"body": found.body} | {key: value if key == "user-id" else text(value) for key, value in own.items()}


class Kafka:
    def __init__(self, port):
        import confluent_kafka

        self.kafka = confluent_kafka
        self.config = {"bootstrap.servers": f"127.0.0.1:{port}", "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN",
                       "sasl.username": "guest", "sasl.password": "guest", "log_level": 0}

    def send(self, name, message):
        producer = self.kafka.Producer(self.config)
        errors = []
        producer.produce(name, message["body"], message["key"], headers=section(message, "header "), timestamp=message["timestamp"],
                         on_delivery=lambda error, _: errors.append(error))
        producer.flush(TIMEOUT)
        assert errors == [None], errors

    def receive(self, name, count):
        consumer = self.kafka.Consumer(self.config | {"group.id": "unused", "enable.auto.commit": False})
        consumer.assign([self.kafka.TopicPartition(name, 0, self.kafka.OFFSET_BEGINNING)])
        for record in consumer.consume(count, TIMEOUT):
            key = {"key": record.key()} if record.key() else {}
            headers = {name: value.decode() if value.isascii() else value for name, value in record.headers()}
            yield {"body": record.value()} | key | prefixed("header ", headers)
        consumer.close()


class Mqtt:
    """Paho, with MQTT 5. A client with an ID resumes the persistent session of that name."""

    PROPERTIES = ("Content Type", "Correlation Data", "Response Topic", "Message Expiry Interval")

    def __init__(self, port, client_id=None):
        import paho.mqtt.client as paho

        self.port = port
        self.paho = paho
        self.messages = queue.Queue()
        self.replies = queue.Queue()
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id or uuid.uuid4().hex, protocol=paho.MQTTv5)
        self.client.username_pw_set("guest", "guest")
        self.client.on_message = lambda _client, _data, message: self.messages.put(message)
        self.client.on_connect = self.client.on_publish = lambda _client, _data, _id, reason, _properties: self.replies.put(reason)
        self.client.on_subscribe = lambda _client, _data, _id, reasons, _properties: self.replies.put(reasons[0])
        session = self.properties("CONNECT", {"SessionExpiryInterval": 600} if client_id else {})
        self.client.connect("127.0.0.1", port, clean_start=not client_id, properties=session)
        self.client.loop_start()
        self.await_reply()

    def properties(self, packet, values):
        result = self.paho.Properties(getattr(self.paho.PacketTypes, packet))
        for name, value in values.items():
            setattr(result, name, value)
        return result

    def await_reply(self):
        reason = self.replies.get(timeout=TIMEOUT)
        assert not reason.is_failure, reason

    def subscribe(self, topic, qos):
        self.client.subscribe(topic, qos)
        self.await_reply()
        return self

    def publish(self, topic, payload, values, qos=1):
        self.client.publish(topic, payload, qos, properties=self.properties("PUBLISH", values))
        self.await_reply()

    def next(self):
        return self.messages.get(timeout=TIMEOUT)

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()

    def send(self, name, message):
        own = {key: message[key] for key in self.PROPERTIES if key in message}
        self.publish(name, message["body"], own | {"UserProperty": list(section(message, "header ").items())}, message["QoS"])

    def receive(self, name, count):
        session = Mqtt(self.port, name)
        for _ in range(count):
            found = session.next()
            own = {key: value for key in self.PROPERTIES if (value := getattr(found.properties, key.replace(" ", ""), None))}
            yield {"body": found.payload, "QoS": found.qos} | own | prefixed("header ", dict(getattr(found.properties, "UserProperty", [])))


def main():
    protocol, port, action = sys.argv[1:]
    client = globals()[protocol](int(port))
    request = ast.literal_eval(sys.stdin.read())
    if action == "send":
        print([client.send(name, request["message"]) for name in request["queues"]])
    else:
        print({name: list(map(plain, client.receive(name, count))) for name, count in request["queues"].items()})


if __name__ == "__main__":
    main()
