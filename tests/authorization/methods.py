"""The AMQP methods of the matrix. Tags grant nothing here: only the permissions in the vhost count."""

import dataclasses

from tests.authorization.api import OK, Endpoint, Reply, Request
from tests.authorization.fixtures import DIRECT, Tenant, publish
from tests.authorization.routes import SCRATCH_QUEUE
from tests.authorization.rules import CALLER_PASSWORD, NOBODY, USERS, Caller, Cell, Rule
from tests.conformance import wire
from tests.conformance.client import Channel, Connection, Event

# Apart from the replies (`-ok`), the methods that only a server sends.
FROM_SERVER = {"connection.start", "connection.secure", "connection.tune", "connection.blocked",
               "connection.unblocked", "basic.return", "basic.deliver", "basic.get-empty"}
WITHOUT_REPLY = {"basic.ack", "basic.nack", "basic.reject", "basic.recover-async"}

Step = tuple[str, dict]


class StubbornConnection(Connection):
    """Does not acknowledge `connection.close`, so that it can continue to send after a refusal."""

    def put(self, channel: int, event: Event) -> None:
        self.inboxes.setdefault(channel, []).append(event)


def write(channel: Channel, name: str, arguments: dict) -> None:
    if name == "basic.publish":
        channel.publish(**arguments)
    else:
        channel.connection.send(name, 0 if name.startswith("connection.") else channel.number, **arguments)


def call(channel: Channel, name: str, arguments: dict) -> Event:
    """Sends a method, and returns its reply or the close that it caused."""
    write(channel, name, arguments)
    if name.startswith("connection."):
        return channel.connection.wait(f"{name}-ok")
    if name in WITHOUT_REPLY or name == "basic.publish":
        return channel.call("basic.qos")
    return channel.wait(f"{name}-ok", "basic.get-empty")


@dataclasses.dataclass
class Method:
    """A few methods on a new connection. The last one is the method under test."""

    steps: list[Step]
    rule: Rule
    variant: str = ""
    needs: tuple[Request, ...] = ()
    success: str = OK
    consumes: bool = False

    is_http = False
    changes = True
    per_caller = False
    lists = None
    shows = ""
    reveals = ()

    @property
    def name(self) -> str:
        return self.steps[-1][0] + (f" ({self.variant})" if self.variant else "")

    def sent(self, tenant: Tenant) -> list[Step]:
        opening = ("channel.open", {}), *self.steps
        steps = self.steps if self.steps[0][0] in ("connection.open", "channel.open") else opening
        return [("connection.open", {"virtual_host": tenant.fill("$vhost")})] + [
            (name, tenant.fill(arguments)) for name, arguments in steps if name != "connection.open"]

    def send(self, endpoint: Endpoint, tenant: Tenant, caller: Caller) -> Reply:
        (_, opening), *steps = self.sent(tenant)
        connection = StubbornConnection(endpoint.amqp)
        channel = Channel(connection, 1)
        events = [connection.open(caller.name, CALLER_PASSWORD, opening["virtual_host"])]
        if events[0].name == "connection.open-ok":
            for step in steps:
                events.append(call(channel, *step))
                if events[-1].name.endswith(".close"):
                    break
        else:
            for step in [*steps, ("connection.close-ok", {})]:
                write(channel, *step)
            connection.inboxes[0].clear()
            while (event := connection.next()).name != "eof":
                events.append(event)
            # A reply on the channel would mean that the broker served a connection that it had refused.
            events += connection.inboxes.get(1, [])
            events = [event for event in events if event.name != "connection.close-ok"]
        connection.drop()
        last = events[-1]
        outcome = str(last.reply_code) if last.name.endswith(".close") else "eof" if last.name == "eof" else OK
        events += [event for inbox in connection.inboxes.values() for event in inbox]
        return Reply(outcome, str([event.plain() for event in events]))

    def expected(self, cell: Cell, _: str) -> str:
        return self.success if cell.allowed else "530" if cell.column == "foreign" else "403"


def step(name: str, **arguments) -> Step:
    return name, arguments


# A permissions entry for the vhost is enough.
CONNECTED = Rule(USERS, USERS, NOBODY)
PERMITTED = Rule(USERS, NOBODY, NOBODY)
# A name of their tenant, used in our vhost, must not reach their object.
THEIR_NAME = {"rule": Rule(USERS, NOBODY), "variant": "their name"}

GET = step("basic.get", queue="$work-queue")
WORK = {"needs": (publish("$work-queue"),), "consumes": True}
PUBLISH = step("basic.publish", exchange="", routing_key="$work-queue", body="$payload")
SCRATCH_EXCHANGE = Request("PUT", "exchanges/$vhost/$scratch-exchange", DIRECT)
QUEUE_BINDING = {"queue": "$queue", "exchange": "$exchange", "routing_key": "scratch"}
EXCHANGE_BINDING = {"destination": "$other-exchange", "source": "$exchange", "routing_key": "scratch"}


def removal(request: Request) -> tuple[Request]:
    return (Request("DELETE", request.path),)


def binding(method: str, destination: str) -> tuple[Request]:
    path = f"bindings/$vhost/e/$exchange/{destination}"
    if method == "DELETE":
        return (Request(method, f"{path}/scratch"),)
    return (Request(method, path, {"routing_key": "scratch"}),)


METHODS = [
    *(Method([step(name)], CONNECTED) for name in (
        "connection.open", "connection.close", "channel.open", "channel.close", "access.request", "basic.qos",
        "confirm.select", "tx.select")),
    Method([step("connection.update-secret", new_secret=CALLER_PASSWORD, reason="test")], CONNECTED),
    Method([step("channel.flow", active=True)], CONNECTED),
    Method([step("basic.cancel", consumer_tag="theirs-tag")], CONNECTED),
    Method([step("basic.recover", requeue=True)], CONNECTED),
    Method([step("basic.recover-async", requeue=True)], CONNECTED),

    Method([step("exchange.declare", exchange="$scratch-exchange", type="direct", durable=True)], PERMITTED,
           needs=removal(SCRATCH_EXCHANGE)),
    Method([step("exchange.declare", exchange="$exchange", passive=True)], CONNECTED, "passive"),
    Method([step("exchange.delete", exchange="$scratch-exchange")], PERMITTED, needs=(SCRATCH_EXCHANGE,)),
    Method([step("exchange.bind", **EXCHANGE_BINDING)], PERMITTED, needs=binding("DELETE", "e/$other-exchange")),
    Method([step("exchange.unbind", **EXCHANGE_BINDING)], PERMITTED, needs=binding("POST", "e/$other-exchange")),
    Method([step("queue.declare", queue="$scratch-queue", durable=True)], PERMITTED, needs=removal(SCRATCH_QUEUE)),
    Method([step("queue.declare", queue="$queue", passive=True)], CONNECTED, "passive"),
    Method([step("queue.declare", queue="", exclusive=True)], PERMITTED, "server-named"),
    Method([step("queue.purge", queue="$scratch-queue")], PERMITTED, needs=(SCRATCH_QUEUE, publish("$scratch-queue"))),
    Method([step("queue.delete", queue="$scratch-queue")], PERMITTED, needs=(SCRATCH_QUEUE,)),
    Method([step("queue.bind", **QUEUE_BINDING)], PERMITTED, needs=binding("DELETE", "q/$queue")),
    Method([step("queue.unbind", **QUEUE_BINDING)], PERMITTED, needs=binding("POST", "q/$queue")),

    Method([PUBLISH], PERMITTED),
    Method([step("tx.select"), PUBLISH, step("tx.commit")], PERMITTED),
    Method([step("tx.select"), PUBLISH, step("tx.rollback")], PERMITTED),
    Method([step("basic.consume", queue="$work-queue")], PERMITTED, **WORK),
    Method([GET], PERMITTED, **WORK),
    *(Method([GET, step(name, delivery_tag=1)], PERMITTED, **WORK)
      for name in ("basic.ack", "basic.nack", "basic.reject")),

    Method([step("basic.get", queue="theirs-queue")], success="404", **THEIR_NAME),
    Method([step("basic.consume", queue="theirs-queue")], success="404", **THEIR_NAME),
    Method([step("queue.purge", queue="theirs-queue")], success="404", **THEIR_NAME),
    Method([step("queue.bind", queue="$queue", exchange="theirs-exchange")], success="404", **THEIR_NAME),
    Method([step("basic.publish", exchange="theirs-exchange", routing_key="theirs-key")], success="404", **THEIR_NAME),
    Method([step("basic.publish", exchange="", routing_key="theirs-queue")], Rule(USERS, NOBODY), "their queue"),
    Method([step("queue.delete", queue="theirs-queue")], **THEIR_NAME),
    Method([step("exchange.delete", exchange="theirs-exchange")], **THEIR_NAME),
]


def uncovered() -> list[str]:
    """The methods in the protocol definition that a client can send and that have no case."""
    names = {kind.name for kind in wire.METHODS.values() if not kind.name.endswith("-ok")}
    return sorted(names - FROM_SERVER - {method.steps[-1][0] for method in METHODS})
