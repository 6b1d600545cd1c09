"""STOMP's rows. A frame needs the permissions of the AMQP methods that docs/applications/stomp.md describes for its destination."""

import functools

from tests.authorization.protocols.product import declared, variants
from tests.authorization.protocols.row import ACCESS, OK, Row, configure, everything, once, read, require, topic, write
from tests.authorization.protocols.tenant import PASSWORD, PAYLOAD, USER
from tests.stomp import wire

FROM_SERVER = {"CONNECTED", "MESSAGE", "RECEIPT", "ERROR"}
WITH_DESTINATION = {"SEND", "SUBSCRIBE"}
NOT_FOUND = "not_found"
DEFAULT_EXCHANGE = write("amq.default")
OWN_QUEUE = everything("stomp-subscription-*")
DURABLE = {"durable": "true", "auto_delete": "false"}

row = functools.partial(Row, refused="access_refused")


def operations(_) -> set[str]:
    commands = set(declared("proto/stomp/src/frame.rs", r'"(\w+)",', "\ncommands! {")) - FROM_SERVER
    kinds = variants("proto/stomp/src/destination.rs", "Destination")
    return commands - WITH_DESTINATION | {f"{command} {kind}" for command in WITH_DESTINATION for kind in kinds}


def checked(frame):
    require(frame.command != "ERROR", frame.headers.get("message"))
    return frame


def connect(t, command: str = "CONNECT"):
    connection = t.keep(wire.Client(wire.Stream(t.ports["stomp"])))
    checked(connection.login(command, login=USER, passcode=PASSWORD, host=t.vhost))
    return connection


client = once(connect)


def frame(command: str, body: bytes = b"", **headers):
    return lambda t: checked(client(t).call(command, body, **headers))


def send(destination: str, **headers):
    return frame("SEND", PAYLOAD, destination=destination, **headers)


def subscribe(destination: str, **headers):
    return frame("SUBSCRIBE", destination=destination, id="s", ack="client-individual", **headers)


def consume(destination: str, **headers):
    def act(t):
        subscribe(destination, **headers)(t)
        message = checked(client(t).next())
        require(message.body == PAYLOAD)
        return message

    return act


delivered = once(consume("/amq/queue/q"))


def settle(command: str, **headers):
    return lambda t: frame(command, id=delivered(t).headers["ack"], **headers)(t)


def receive_next(t) -> None:
    delivered(t)
    t.publish("q")
    checked(client(t).next())


def staged(destination: str):
    """Sends in the transaction. The receipt of such a frame would arrive only with the commit."""

    def step(t) -> None:
        client(t).write("SEND", PAYLOAD, destination=destination, transaction="t")
        frame("BEGIN", transaction=destination)(t)

    return step


begin = frame("BEGIN", transaction="t")
commit = frame("COMMIT", transaction="t")
NO_TRANSACTION = "Bad transaction"
NO_SUBSCRIPTION = "No subscription found"

ROWS = [
    *(row(command, ACCESS, functools.partial(connect, command=command), OK, refused="Bad CONNECT")
      for command in ("CONNECT", "STOMP")),
    row("DISCONNECT", [], frame("DISCONNECT"), OK),

    row("SEND Queue", configure("q") + DEFAULT_EXCHANGE, send("/queue/q"), OK, changes="messages"),
    row("SEND Queue (without a prefix)", configure("q") + DEFAULT_EXCHANGE, send("q"), OK, changes="messages"),
    row("SEND Queue (new)", configure("new") + DEFAULT_EXCHANGE, send("/queue/new"), OK, changes="queues messages"),
    row("SEND ExistingQueue", DEFAULT_EXCHANGE, send("/amq/queue/q"), OK, changes="messages"),
    row("SEND ExistingQueue (reply)", DEFAULT_EXCHANGE, send("/reply-queue/q"), OK, changes="messages"),
    row("SEND ExistingQueue (with a temporary queue)", DEFAULT_EXCHANGE + configure("amq.gen-*") + read("amq.gen-*"),
        send("/amq/queue/q", reply_to="/temp-queue/answers"), OK, changes="queues messages"),
    row("SEND Topic", topic(write, "amq.topic", "k"), send("/topic/k"), OK, changes="messages"),
    row("SEND Topic (on an open connection)", topic(write, "amq.topic", "k"), send("/topic/k"), OK,
        given=(send("/topic/k"),), changes="messages"),
    row("SEND Exchange", topic(write, "x", "k"), send("/exchange/x/k"), NOT_FOUND, changes="messages"),
    row("SEND Exchange (without a key)", write("y"), send("/exchange/y"), NOT_FOUND, changes="messages"),

    row("SUBSCRIBE Queue", configure("q") + read("q"), subscribe("/queue/q"), OK, changes="consumers"),
    row("SUBSCRIBE Queue (new)", configure("new") + read("new"), subscribe("/queue/new"), OK, changes="queues consumers"),
    row("SUBSCRIBE Queue (new, with a dead-letter exchange)", configure("new") + read("new") + write("y"),
        subscribe("/queue/new", x_dead_letter_exchange="y"), OK, changes="queues consumers"),
    row("SUBSCRIBE ExistingQueue", read("q"), delivered, NOT_FOUND, changes="consumers"),
    row("SUBSCRIBE ExistingQueue (stream)", read("s"), consume("/amq/queue/s", x_stream_offset="first", prefetch_count=1),
        NOT_FOUND),
    row("SUBSCRIBE ExistingQueue (next delivery)", read("q"), receive_next, NOT_FOUND, given=(delivered,),
        disturbs="messages consumers"),
    row("SUBSCRIBE Topic", OWN_QUEUE + topic(read, "amq.topic", "k"), subscribe("/topic/k"), OK, changes="queues bindings"),
    row("SUBSCRIBE Topic (durable)", OWN_QUEUE + topic(read, "amq.topic", "k"), subscribe("/topic/k", **DURABLE), OK,
        changes="queues bindings"),
    row("SUBSCRIBE Topic (naming an existing queue)", everything("q") + topic(read, "amq.topic", "other"),
        subscribe("/topic/other", x_queue_name="q", **DURABLE), OK, changes="bindings consumers"),
    row("SUBSCRIBE Exchange", OWN_QUEUE + topic(read, "x", "k"), subscribe("/exchange/x/k"), NOT_FOUND,
        changes="queues bindings"),
    row("UNSUBSCRIBE", [], frame("UNSUBSCRIBE", id="s"), NO_SUBSCRIPTION, given=(subscribe("/topic/k"),),
        changes="consumers"),
    row("UNSUBSCRIBE (durable)", configure("stomp-subscription-*"), frame("UNSUBSCRIBE", id="s", durable="true"),
        NO_SUBSCRIPTION, given=(subscribe("/topic/k", **DURABLE),), changes="queues", disturbs="consumers"),
    # A delivery was authorized when it was made.
    row("ACK", [], settle("ACK"), NOT_FOUND, given=(delivered,), changes="messages"),
    row("NACK", [], settle("NACK", requeue="false"), NOT_FOUND, given=(delivered,), changes="messages"),

    row("BEGIN", [], begin, OK),
    row("COMMIT", DEFAULT_EXCHANGE + topic(write, "x", "k"), commit, NO_TRANSACTION,
        given=(begin, staged("/amq/queue/q"), staged("/exchange/x/k")), changes="messages"),
    row("ABORT", [], frame("ABORT", transaction="t"), NO_TRANSACTION, given=(begin, staged("/amq/queue/q"))),
]
