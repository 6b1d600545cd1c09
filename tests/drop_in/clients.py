"""Passes messages with third-party clients of several protocols, and prints the Kafka brokers that it was directed to.

Its argument is a JSON object with the fields of `Target`. It runs as a process, so that it can be in other namespaces.
"""

import asyncio
import base64
import dataclasses
import http.client
import json
import os
import queue
import ssl
import sys
import time

import confluent_kafka
import paho.mqtt.client
import pika
import rstream
import stomp
import websocket
from confluent_kafka.admin import AdminClient, NewTopic

TIMEOUT = 40
NAME = f"probe-{os.urandom(4).hex()}"


@dataclasses.dataclass
class Target:
    host: str
    ports: dict[str, int]
    login: list[str]
    # The CA certificate's file. Without it, the clients use no TLS.
    authority: str | None

    def tls(self) -> ssl.SSLContext | None:
        return self.authority and ssl.create_default_context(cafile=self.authority)

    def address(self, port: int) -> str:
        return f"[{self.host}]:{port}" if ":" in self.host else f"{self.host}:{port}"


def amqp(target: Target, port: int) -> None:
    options = target.authority and pika.SSLOptions(target.tls(), target.host)
    parameters = pika.ConnectionParameters(target.host, port, credentials=pika.PlainCredentials(*target.login), ssl_options=options)
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.queue_declare(f"{NAME}-amqp", durable=True)
        channel.basic_publish("", f"{NAME}-amqp", b"hello")
        assert next(channel.consume(f"{NAME}-amqp", auto_ack=True, inactivity_timeout=TIMEOUT))[2] == b"hello"


def https(target: Target, port: int) -> None:
    """The node asks the other nodes for their statistics."""
    connection = http.client.HTTPSConnection(target.host, port, timeout=TIMEOUT, context=target.tls())
    connection.request("GET", "/api/nodes", headers={"Authorization": f"Basic {base64.b64encode(':'.join(target.login).encode()).decode()}",
                                                     "User-Agent": "drop-in"})
    assert all(node["mem_used"] for node in json.load(connection.getresponse()))


def commit(consumer: confluent_kafka.Consumer) -> bool:
    """Fails while the first commit of a cluster starts the coordinator."""
    try:
        consumer.commit(asynchronous=False)
    except confluent_kafka.KafkaException as error:
        if "COORDINATOR" not in error.args[0].name():
            raise
        return False
    return True


def kafka(target: Target, port: int) -> list[str]:
    """The partitions are spread over the nodes, so the client must reach several of them."""
    config = {"bootstrap.servers": target.address(port), "security.protocol": "SASL_SSL" if target.authority else "SASL_PLAINTEXT",
              "sasl.mechanism": "PLAIN", "sasl.username": target.login[0], "sasl.password": target.login[1]}
    config |= {"ssl.ca.location": target.authority} if target.authority else {}
    admin = AdminClient(config)
    producer = confluent_kafka.Producer(config)
    admin.create_topics([NewTopic(f"{NAME}-topic", 6)], request_timeout=TIMEOUT)[f"{NAME}-topic"].result()
    for partition in range(6):
        producer.produce(f"{NAME}-topic", b"hello", partition=partition)
    assert producer.flush(TIMEOUT) == 0
    consumer = confluent_kafka.Consumer(config | {"group.id": NAME, "fetch.wait.max.ms": 10})
    consumer.assign([confluent_kafka.TopicPartition(f"{NAME}-topic", partition, 0) for partition in range(6)])
    assert [record.value() for record in consumer.consume(6, TIMEOUT)] == [b"hello"] * 6
    # A commit goes to the coordinator, whose address comes from another request than the leaders'.
    deadline = time.monotonic() + TIMEOUT
    while not commit(consumer):
        assert time.monotonic() < deadline, "the group has no coordinator"
    consumer.close()
    return sorted(f"{broker.host}:{broker.port}" for broker in admin.list_topics(timeout=TIMEOUT).brokers.values())


async def stream(target: Target, port: int) -> None:
    """The producer connects to the leader, and the consumer to a replica."""
    options = {"host": target.host, "port": port, "username": target.login[0], "password": target.login[1], "ssl_context": target.tls()}
    received = asyncio.Queue()
    async with rstream.Producer(**options) as producer, rstream.Consumer(**options) as consumer:
        await producer.create_stream(f"{NAME}-stream")
        await producer.send_wait(f"{NAME}-stream", rstream.AMQPMessage(body=b"hello"))
        await consumer.subscribe(f"{NAME}-stream", lambda message, _: received.put_nowait(message), decoder=rstream.amqp_decoder)
        assert bytes((await asyncio.wait_for(received.get(), TIMEOUT)).body) == b"hello"


def mqtt(target: Target, port: int, transport: str = "tcp") -> None:
    client = paho.mqtt.client.Client(paho.mqtt.client.CallbackAPIVersion.VERSION2, transport=transport)
    received = queue.Queue()
    client.username_pw_set(*target.login)
    # Paho always sends an origin, and the Compose file allows only this one.
    client.ws_set_options("/ws", {"Origin": "http://localhost:8080"})
    if target.authority:
        client.tls_set_context(target.tls())
    client.on_connect = lambda *_: client.subscribe(NAME, 1)
    client.on_subscribe = lambda *_: client.publish(NAME, b"hello", 1)
    client.on_message = lambda _client, _data, message: received.put(message.payload)
    client.connect(target.host, port)
    client.loop_start()
    assert received.get(timeout=TIMEOUT) == b"hello"
    client.disconnect()


def plain_stomp(target: Target, port: int) -> None:
    connection = stomp.Connection12([(target.host, port)], vhost="/")
    listener = stomp.ConnectionListener()
    received = queue.Queue()
    if target.authority:
        connection.set_ssl([(target.host, port)], ca_certs=target.authority)
    listener.on_message = lambda frame: received.put(frame.body)
    connection.set_listener("", listener)
    connection.connect(*target.login, wait=True)
    connection.subscribe(f"/queue/{NAME}", "1")
    connection.send(f"/queue/{NAME}", "hello")
    assert received.get(timeout=TIMEOUT) == "hello"
    connection.disconnect()


def open_websocket(target: Target, port: int, subprotocol: str) -> websocket.WebSocket:
    return websocket.create_connection(f"{'wss' if target.authority else 'ws'}://{target.address(port)}/ws", TIMEOUT,
                                       subprotocols=[subprotocol], suppress_origin=True, sslopt={"context": target.tls()}, http_no_proxy=["*"])


def web_stomp(target: Target, port: int) -> None:
    socket = open_websocket(target, port, "v12.stomp")
    socket.send("CONNECT\naccept-version:1.2\nhost:/\nlogin:{}\npasscode:{}\n\n\0".format(*target.login))
    assert socket.recv().startswith("CONNECTED")
    socket.send(f"SUBSCRIBE\nid:1\ndestination:/queue/{NAME}-web\n\n\0SEND\ndestination:/queue/{NAME}-web\n\nhello\0")
    assert "\n\nhello\0" in socket.recv()
    socket.close()


def web_amqp(target: Target, port: int) -> None:
    """Only exchanges the protocol headers."""
    socket = open_websocket(target, port, "amqp")
    header = b"AMQP\3\1\0\0"
    socket.send_binary(header)
    assert socket.recv().startswith(header)
    socket.close()


CLIENTS = {"amqp": amqp, "https": https,
           "kafka": kafka, "stream": lambda *arguments: asyncio.run(stream(*arguments)), "mqtt": mqtt, "stomp": plain_stomp,
           "web-mqtt": lambda *arguments: mqtt(*arguments, "websockets"), "web-stomp": web_stomp, "web-amqp": web_amqp}

if __name__ == "__main__":
    given = Target(**json.loads(sys.argv[1]))
    print(json.dumps({protocol: CLIENTS[protocol](given, port) for protocol, port in given.ports.items()}["kafka"]))
