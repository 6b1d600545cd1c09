"""The rows of AMQP 1.0, from docs/applications/amqp10.md and docs/applications/jms.md. `Target` and `Source` rows attach to a form of address."""

import functools
import re

from tests.amqp10 import test_jms as jms
from tests.amqp10 import wire
from tests.authorization.protocols.product import declared, variants
from tests.authorization.protocols.row import (
    ACCESS,
    HIDDEN,
    OK,
    Refused,
    Row,
    configure,
    everything,
    once,
    read,
    require,
    topic,
    write,
)
from tests.authorization.protocols.tenant import PASSWORD, PAYLOAD, USER

SOURCES = "broker/protocols/amqp10/src"
FORBIDDEN, NOT_FOUND, INVALID = (f"detach amqp:{it}" for it in ("unauthorized-access", "not-found", "invalid-field"))
REJECTED = "rejected amqp:unauthorized-access"
ROLLED_BACK = "rejected amqp:transaction:rollback"
DEFAULT_EXCHANGE = write("amq.default")
GENERATED = "amq.gen-*"
SUBSCRIPTION = "jms.durable.sub|test"
TOPIC_WRITE = topic(write, "amq.topic", "k")
TOPIC_READ = topic(read, "amq.topic", "k")


def operations(_) -> set[str]:
    """The performatives, the requests to the coordinator and to the management node, and the addresses in each role."""
    addresses = declared(f"{SOURCES}/address.rs", r'strip_prefix\("(/\w+/)"\)')
    for arm in declared(f"{SOURCES}/address.rs", r"^ +\[(.*)\] =>"):
        addresses.append("".join(f"/{literal or name.upper()}" for literal, name in re.findall(r'"(\w+)"|(\w+)', arm)))
    addresses += [f"JMS {kind}" for kind in variants(f"{SOURCES}/jms.rs", "Kind")] + ["NAME", "dynamic", "none"]
    return {
        *declared("proto/amqp10/src/transport.rs", r"(\w+)\(0x1[0-9a-c], "),
        *set(declared("proto/amqp10/src/transaction.rs", r"(\w+)\(0x")) - {"Declared"},
        *variants(f"{SOURCES}/management/request.rs", "Request"),
        *(f"{role} {address}" for role in ("Target", "Source") for address in addresses),
    }


def row(name: str, needs: list, act, foreign, refused=FORBIDDEN, **options) -> Row:
    """The result of a closed link, session or connection is the performative and the error condition."""

    def translated(t) -> None:
        try:
            act(t)
        except wire.Closed as closed:
            raise Refused(" ".join(map(str, closed.args))) from None

    return Row(name, needs, translated, foreign, refused, **options)


def connect(t, **options):
    return t.keep(wire.Client(t.ports["amqp"], USER, PASSWORD, hostname=f"vhost:{t.vhost}", **options))


client = once(connect)


def terminus(capabilities: str, fields: dict) -> dict:
    return fields | ({"capabilities": wire.symbols(*capabilities.split())} if capabilities else {})


def sender(address: str | None, capabilities: str = "", **fields):
    return once(lambda t: client(t).sender(address, **terminus(capabilities, fields)))


def receiver(address: str | None, capabilities: str = "", **fields):
    return once(lambda t: client(t).receiver(address, **terminus(capabilities, fields)))


def accepted(outcome) -> None:
    require(outcome == "accepted", outcome if isinstance(outcome, str) else " ".join(outcome))


def send(link, annotations: dict | None = None, **properties):
    return lambda t: accepted(link(t).publish(wire.message(PAYLOAD, properties=properties, annotations=annotations))[0])


def receive(link):
    def act(t):
        link(t).grant(1)
        message = link(t).receive()
        require(message.data == PAYLOAD)
        return message

    return act


def performative(kind: str):
    def act(t) -> None:
        client(t).send(kind)
        require(not client(t).receive(kind).error)

    return act


def settle(outcome: str):
    def act(t) -> None:
        client(t).settle(outcome, delivered(t).id)
        client(t).sync()

    return act


def stage(link, **properties):
    def step(t) -> None:
        transaction(t).send(link(t), wire.message(PAYLOAD, properties=properties))
        client(t).sync()

    return step


def commit(*steps):
    def act(t) -> None:
        for step in steps:
            step(t)
        accepted(transaction(t).discharge())

    return act


def subscription(t) -> None:
    """Leaves the durable subscription `sub` with one message."""
    link = connect(t).receiver("k", durable=2, capabilities=wire.symbols("topic"), attach={"name": "sub"})
    link.client.send("detach", handle=link.handle)
    link.client.receive("detach", link.handle)
    t.publish("k", "amq.topic")


def unsubscribe(t) -> None:
    wire.Receiver(client(t), role=True, name="sub", target=wire.composite("target")).detach()


def manage(name: str, needs: list, method: str, path: str, body, foreign, shows: str = "", **options) -> Row:
    def act(t) -> None:
        status, response = client(t).request(method, path, body)
        require(status < 300, status)
        require(shows in str(response))

    return row(name, needs, act, foreign, "end amqp:unauthorized-access", **options)


def publishes(name: str, needs: list, act, foreign, **options) -> Row:
    return row(name, needs, act, foreign, **{"changes": "messages"} | options)


def subscribes(name: str, needs: list, link, foreign=OK, **options) -> Row:
    return row(name, needs, link, foreign, **{"changes": "queues consumers"} | options)


def by_key(exchange: str, key: str = "k") -> list:
    """The exchange is checked when the link is attached, and the routing key for each message."""
    return write(exchange) + write(exchange, key=key, error=REJECTED)


to_queue = sender("/queues/q")
from_queue = receiver("/queues/q")
relay = sender(None)
delivered = once(receive(from_queue))
transaction = once(lambda t: jms.Transaction(client(t)))
durable = receiver("k", "topic", durable=2, attach={"name": "sub"})
FIRST = wire.symbolic({"rabbitmq:stream-offset-spec": wire.Described("rabbitmq:stream-offset-spec", "first")})
TO_QUEUE = {"source": "x", "destination_queue": "q"}
TO_EXCHANGE = {"source": "x", "destination_exchange": "y"}
NEW_KEY = {"binding_key": "new", "arguments": {}}

ROWS = [
    row("Open, Begin", ACCESS, client, OK, "close amqp:unauthorized-access"),
    row("Open (with a client ID)", ACCESS, functools.partial(connect, desired=wire.symbols("sole-connection-for-container")),
        OK, "close amqp:unauthorized-access", changes="queues"),
    row("End", [], performative("end"), OK),
    row("Close", [], performative("close"), OK),
    row("Attach", DEFAULT_EXCHANGE, to_queue, NOT_FOUND),
    publishes("Transfer", DEFAULT_EXCHANGE, send(to_queue), NOT_FOUND, refused=REJECTED, given=(send(to_queue),)),
    row("Flow", read("q"), receive(from_queue), NOT_FOUND, given=(from_queue,), disturbs="consumers"),
    # A delivery was authorized when it was made.
    *(row(f"Disposition ({outcome})", [], settle(outcome), NOT_FOUND, given=(delivered,), changes="messages")
      for outcome in ("accepted", "rejected")),
    row("Detach", [], lambda t: from_queue(t).detach(), NOT_FOUND, given=(from_queue,), changes="consumers"),

    publishes("Target /queues/", DEFAULT_EXCHANGE, send(to_queue), NOT_FOUND),
    publishes("Target /amq/queue/NAME", DEFAULT_EXCHANGE, send(sender("/amq/queue/q")), NOT_FOUND),
    publishes("Target /queue", DEFAULT_EXCHANGE, send(sender("/queue"), subject="q"), "released"),
    *(each for form, prefix, kind in (("/queue/NAME", "/queue/", ""), ("NAME", "", ""), ("JMS Queue", "", "queue"))
      for each in (
        publishes(f"Target {form}", DEFAULT_EXCHANGE, send(sender(f"{prefix}q", kind)), OK),
        publishes(f"Target {form} (new)", DEFAULT_EXCHANGE + configure("new"), send(sender(f"{prefix}new", kind)), OK),
        subscribes(f"Source {form}", read("q"), receiver(f"{prefix}q", kind), changes="consumers"),
        subscribes(f"Source {form} (new)", configure("new") + read("new"), receiver(f"{prefix}new", kind)))),
    publishes("Target /exchanges/", by_key("x"), send(sender("/exchanges/x/k")), NOT_FOUND),
    publishes("Target /exchanges/ (without a key)", write("y"), send(sender("/exchanges/y")), NOT_FOUND),
    publishes("Target /exchanges/ (with x-cc)", by_key("x") + by_key("x", "cc")[1:],
              send(sender("/exchanges/x/k"), {"x-cc": ["cc"]}), NOT_FOUND),
    publishes("Target /exchange/NAME/KEY", by_key("x"), send(sender("/exchange/x/k")), NOT_FOUND),
    publishes("Target /exchange/NAME", by_key("x"), send(sender("/exchange/x"), subject="k"), NOT_FOUND),
    publishes("Target /topic/KEY", by_key("amq.topic"), send(sender("/topic/k")), "released"),
    publishes("Target JMS Topic", by_key("amq.topic"), send(sender("k", "topic")), OK),
    publishes("Target JMS Topic (by its prefix)", by_key("amq.topic"), send(sender("topic://k")), OK),
    publishes("Target JMS Topic (with a queue)", DEFAULT_EXCHANGE, send(sender("k::q", "topic")), OK),
    publishes("Target JMS TemporaryTopic", by_key("amq.topic"), send(sender("k", "temporary-topic")), OK),
    publishes("Target JMS TemporaryQueue", DEFAULT_EXCHANGE, send(sender("q", "temporary-queue")), NOT_FOUND),
    row("Target dynamic", configure(GENERATED), sender(None, dynamic=True), OK, changes="queues"),
    row("Target dynamic (temporary topic)", write("amq.topic"), sender(None, "temporary-topic", dynamic=True), OK),
    publishes("Target none (to a queue)", DEFAULT_EXCHANGE, send(relay, to="/queues/q"), "released", refused=REJECTED),
    publishes("Target none (to an exchange)", topic(write, "x", "k"), send(relay, to="/exchanges/x/k"),
              "rejected amqp:not-found", refused=REJECTED),
    publishes("Target none (to a JMS topic)", TOPIC_WRITE, send(relay, {"x-opt-jms-dest": wire.typed(0x51)(1)}, to="k"), OK,
              refused=REJECTED),

    row("Source /queues/", read("q"), delivered, NOT_FOUND, changes="consumers"),
    row("Source /queues/ (stream)", read("s"), receive(receiver("/queues/s", filter=FIRST)), NOT_FOUND),
    row("Source /queues/ (browser)", read("q"), receive(receiver("/queues/q", distribution=wire.Symbol("copy"))), NOT_FOUND),
    row("Source /amq/queue/NAME", read("q"), receive(receiver("/amq/queue/q")), NOT_FOUND),
    row("Source JMS TemporaryQueue", read("q"), receive(receiver("q", "temporary-queue")), NOT_FOUND),
    subscribes("Source /topic/KEY", everything(GENERATED) + TOPIC_READ, receiver("/topic/k")),
    subscribes("Source /exchange/NAME/KEY", everything(GENERATED) + topic(read, "x", "k"), receiver("/exchange/x/k"), NOT_FOUND),
    subscribes("Source JMS Topic", everything(GENERATED) + TOPIC_READ, receiver("k", "topic")),
    subscribes("Source JMS TemporaryTopic", everything(GENERATED) + TOPIC_READ, receiver("k", "temporary-topic")),
    subscribes("Source JMS Topic (resuming a subscription)", everything(SUBSCRIPTION) + TOPIC_READ, durable,
               given=(subscription,), changes="consumers"),
    subscribes("Source JMS Topic (durable)", everything(SUBSCRIPTION) + TOPIC_READ, durable),
    subscribes("Source JMS Topic (shared)", everything("jms.shared.sub") + TOPIC_READ,
               receiver("k", "topic shared global", attach={"name": "sub"})),
    subscribes("Source JMS Topic (changing a subscription)", everything(SUBSCRIPTION) + topic(read, "amq.topic", "new"),
               receiver("new", "topic", durable=2, attach={"name": "sub"}), given=(subscription,)),
    subscribes("Source JMS Topic (by its prefix)", everything(GENERATED) + TOPIC_READ, receiver("topic://k")),
    subscribes("Source JMS Topic (with a new queue)", everything("new") + TOPIC_READ, receiver("k::new", "topic")),
    subscribes("Source JMS Topic (with an unbound queue)", everything("s") + TOPIC_READ, receiver("k::s", "topic"), changes="bindings"),
    subscribes("Source JMS Topic (with a bound queue)", read("q"), receiver("k::q", "topic"), changes="consumers"),
    subscribes("Source dynamic", configure(GENERATED) + read(GENERATED), receiver(None, dynamic=True)),
    row("Source dynamic (direct replies)", [], receiver(None, "rabbitmq:volatile-queue", dynamic=True), OK),
    row("Source none (unsubscribing)", configure(SUBSCRIPTION), unsubscribe, NOT_FOUND, given=(subscription,),
        changes="queues"),
    # These forms are only targets.
    *(row(f"Source {form}", [], receiver(address), INVALID, allowed=INVALID)
      for form, address in {"/exchanges/": "/exchanges/x/k", "/exchange/NAME": "/exchange/x", "/queue": "/queue"}.items()),

    row("Coordinator, Declare", [], transaction, OK),
    publishes("Discharge, TransactionalState (sends)", DEFAULT_EXCHANGE + topic(write, "x", "k"),
              commit(stage(relay, to="/queues/q"), stage(relay, to="/exchanges/x/k")), ROLLED_BACK, refused=ROLLED_BACK),
    row("Discharge, TransactionalState (acknowledgement)", [], commit(lambda t: transaction(t).accept(delivered(t))), NOT_FOUND,
        given=(delivered,), changes="messages"),
    row("Discharge (rollback)", [], lambda t: accepted(transaction(t).discharge(fail=True)), OK, given=(stage(to_queue),)),

    manage("GetQueue", [], "GET", "/queues/q", None, 404),
    manage("DeclareQueue", configure("new"), "PUT", "/queues/new", {"durable": True}, OK, changes="queues"),
    manage("DeclareQueue (with a dead-letter exchange)", configure("new") + read("new") + write("y"), "PUT", "/queues/new",
           {"durable": True, "arguments": {"x-dead-letter-exchange": "y"}}, OK, changes="queues"),
    manage("PurgeQueue", read("q"), "DELETE", "/queues/q/messages", None, 404, changes="messages"),
    manage("DeleteQueue", configure("q"), "DELETE", "/queues/q", None, OK, changes="queues"),
    manage("DeclareExchange", configure("new"), "PUT", "/exchanges/new", {"type": "direct"}, OK, changes="exchanges"),
    manage("DeclareExchange (with an alternate exchange)", configure("new") + read("new") + write("y"), "PUT", "/exchanges/new",
           {"type": "direct", "arguments": {"alternate-exchange": "y"}}, OK, changes="exchanges"),
    manage("DeleteExchange", configure("x"), "DELETE", "/exchanges/x", None, OK, changes="exchanges"),
    manage("Bind (a queue)", write("q") + topic(read, "x", "new"), "POST", "/bindings", TO_QUEUE | NEW_KEY, 400,
           changes="bindings"),
    manage("Bind (an exchange)", write("y") + topic(read, "x", "new"), "POST", "/bindings", TO_EXCHANGE | NEW_KEY, 400,
           changes="bindings"),
    manage("Bind (a partition)", configure("ss", "ss-0", "ss-1", "s") + read("ss") + write("s"), "POST", "/bindings",
           {"source": "ss", "destination_queue": "s", "binding_key": "2", "arguments": {"x-stream-partition-order": wire.long(2)}},
           400, changes="bindings"),
    manage("Unbind (a queue)", write("q") + topic(read, "x", "k"), "DELETE", "/bindings/src=x;dstq=q;key=k;args=", None, OK,
           changes="bindings"),
    manage("Unbind (an exchange)", write("y") + topic(read, "x", "onward"), "DELETE",
           "/bindings/src=x;dste=y;key=onward;args=", None, OK, changes="bindings"),
    manage("ListBindings", [], "GET", "/bindings?src=x&dstq=q&key=k", None, HIDDEN, shows="binding_key"),
    manage("RenewToken", [], "PUT", "/auth/tokens", PASSWORD.encode(), OK),
]
