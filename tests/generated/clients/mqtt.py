"""MQTT 3.1.1 and 5 with Paho. Consumers have persistent sessions, and publishers clean ones."""

import contextlib
import socket
from collections.abc import Callable

from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode
from tests.generated.clients import base
from tests.generated.ledger import Message
from tests.generated.plan import Publisher

SESSION_SECONDS = 3600


class Connection:
    """A connection whose event loop runs only while the caller waits."""

    def __init__(self, protocol: str, client_id: str, is_persistent: bool) -> None:
        self.is_recent = protocol == "mqtt5"
        self.is_persistent = is_persistent
        version = {"protocol": paho.MQTTv5} if self.is_recent else {"protocol": paho.MQTTv311, "clean_session": not is_persistent}
        self.paho = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, manual_ack=True, reconnect_on_failure=False, **version)
        self.paho.username_pw_set("guest", "guest")
        self.paho.max_inflight_messages_set(200)
        self.reason: object = None
        self.paho.on_disconnect = self.on_disconnect

    def on_disconnect(self, _client: object, _data: object, _flags: object, reason: ReasonCode, _properties: object) -> None:
        self.reason = self.reason or reason

    def open(self, port: int, receive_maximum: int = 100) -> None:
        options = {}
        if self.is_recent:
            properties = Properties(PacketTypes.CONNECT)
            properties.SessionExpiryInterval = SESSION_SECONDS if self.is_persistent else 0
            properties.ReceiveMaximum = receive_maximum
            options = {"clean_start": not self.is_persistent, "properties": properties}
        self.paho.connect(base.HOST, port, keepalive=600, **options)
        self.wait(self.paho.is_connected)

    def poll(self, timeout: float = 0.5) -> None:
        if not self.paho.socket() or self.paho.loop(timeout) != paho.MQTT_ERR_SUCCESS:
            raise base.Broken(f"disconnected: {self.reason}")

    def wait(self, condition: Callable[[], object]) -> None:
        base.await_condition(condition, self.poll)

    def drop(self) -> None:
        with contextlib.suppress(OSError, AttributeError):
            self.paho.socket().shutdown(socket.SHUT_RDWR)
            self.paho.socket().close()


class Sender(base.Sender):
    def __init__(self, ports: dict[str, int], publisher: Publisher) -> None:
        self.publisher = publisher
        self.unanswered: dict[int, Message] = {}
        self.connection = Connection(publisher.protocol, publisher.name, is_persistent=False)
        self.connection.paho.on_publish = self.on_publish
        self.connection.open(ports["mqtt"])

    def on_publish(self, _client: object, _data: object, packet: int, reason: ReasonCode, _properties: object) -> None:
        base.answer(self.unanswered.pop(packet), "refused" if reason.is_failure else "confirmed")

    def send(self, batch: list[Message], commits: bool) -> None:
        key = self.publisher.route.key
        for message in batch:
            message.overhead = 0
            properties = None
            if self.connection.is_recent:
                properties = Properties(PacketTypes.PUBLISH)
                properties.UserProperty = list(base.headers_of(message, key).items())
            sent = self.connection.paho.publish(key.replace(".", "/"), base.body_of(message.id, message.size),
                                                qos=2 if self.publisher.style == "qos2" else 1, properties=properties)
            self.unanswered[sent.mid] = message
        self.connection.wait(lambda: not self.unanswered)

    def drop(self) -> None:
        self.connection.drop()


class Receiver(base.Receiver):
    def connect(self, ports: dict[str, int]) -> None:
        self.port = ports["mqtt"]
        self.is_shared = self.queue.lifetime == "mqtt-shared"
        self.connection = Connection(self.consumer.protocol, self.consumer.name if self.is_shared else self.queue.topic, is_persistent=True)
        self.connection.paho.on_message = lambda _client, _data, it: self.inbox.put(base.Incoming(it.payload, it.mid))

    def attach(self) -> None:
        # A persistent session receives messages as soon as it has connected.
        self.connection.open(self.port, self.consumer.prefetch)
        self.flush()

    def receive(self, timeout: float) -> base.Incoming | None:
        if self.inbox.empty():
            self.connection.poll(timeout)
        return super().receive(0)

    def settle(self, incoming: base.Incoming, verdict: str) -> None:
        self.connection.paho.ack(incoming.tag, 1)

    def flush(self) -> None:
        """Subscribes, again if necessary. The packets of a connection take effect in order."""
        granted = []
        self.connection.paho.on_subscribe = lambda _client, _data, _packet, reasons, _properties: granted.extend(reasons)
        self.connection.paho.subscribe(f"{'$share/g/' if self.is_shared else ''}{self.queue.topic}/#", qos=1)
        self.connection.wait(lambda: granted)
        if granted[0].is_failure:
            raise base.Broken(f"the subscription was refused: {granted[0]}")

    def close(self) -> None:
        self.flush()
        self.connection.paho.disconnect()

    def drop(self) -> None:
        self.connection.drop()
