"""Runs commands.txt against a node of RabbitMQ or Warren, and reduces each result to what is compared."""

import dataclasses
import json
import pathlib
import re
import shlex
import subprocess

import pika
from tests.support.cluster import eventually

COMMANDS = pathlib.Path(__file__).with_name("commands.txt")


@dataclasses.dataclass
class Target:
    """A running node, and the environment in which its commands find it."""

    work: pathlib.Path
    programs: pathlib.Path
    environment: dict[str, str]

    @property
    def port(self) -> int:
        return int(self.environment["RABBITMQ_NODE_PORT"])

    def run(self, words: list[str], stdin: str = "") -> subprocess.CompletedProcess:
        return subprocess.run([self.programs / words[0], *words[1:]], env=self.environment, input=stdin, text=True,
                              capture_output=True, timeout=90, check=False)

    def run_until_answered(self, words: list[str], stdin: str) -> subprocess.CompletedProcess:
        """`--timeout` also limits each request, and a busy node may need longer than that."""
        return eventually("answered", lambda: "did not respond within" not in (ended := self.run(words, stdin)).stderr and ended)


class Clients:
    """The steps between commands."""

    def __init__(self, target: Target):
        self.target = target
        self.connection = None

    def connect(self, vhost: str) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.target.port, vhost, heartbeat=0))

    def lines(self, *words: str) -> list[str]:
        return self.target.run(["rabbitmqctl", "-s", *words]).stdout.splitlines()

    def declare(self) -> None:
        """Declares queues with messages, and leaves a consumer with one unacknowledged message."""
        # RabbitMQ 3.10 has no set_permissions_globally.
        self.lines("set_permissions", "-p", "shop", "guest", ".*", ".*", ".*")
        with self.connect("shop") as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("stock", durable=True)
            channel.exchange_declare("events", "headers", durable=True, arguments={"alternate-exchange": "rest"})
            channel.queue_bind("stock", "events", "", {"kind": "stock"})
            channel.basic_publish("", "stock", b"one")
        self.connection = self.connect("/")
        channel = self.connection.channel()
        channel.confirm_delivery()
        classic = {"x-queue-type": "classic"}
        for name in ("orders", "work", "tmp.short"):
            channel.queue_declare(name, durable=True, arguments=classic)
        channel.queue_declare("replicated", durable=True, arguments={"x-max-length": 7, "x-queue-type": "quorum"})
        channel.queue_bind("orders", "amq.topic", "order.*")
        for queue in ("orders", "orders", "orders", "work", "work"):
            channel.basic_publish("", queue, b"body")
        channel.basic_qos(prefetch_count=1)
        received = []
        channel.basic_consume("work", lambda *delivery: received.append(delivery), consumer_tag="worker")
        eventually("delivered", lambda: self.connection.process_data_events(0.05) or received)
        eventually("one connection", lambda: len(self.lines("list_connections", "user")) == 1)

    def closed(self) -> None:
        """Waits until the broker has closed the consumer's connection."""
        try:
            eventually("closed", lambda: self.connection.process_data_events(0.05))
        except pika.exceptions.ConnectionClosedByBroker as closed:
            assert "maintenance" in closed.reply_text, closed
        eventually("no connection", lambda: not self.lines("list_connections", "user"))

    def imported(self) -> None:
        """RabbitMQ imports in the background."""
        eventually("imported", lambda: any(line.startswith("bob") for line in self.lines("list_users")))


def reduce(mode: str, output: str):
    """The part of an output that is compared. JSON is compared as a value."""
    try:
        value = json.loads(output) if "\n" in output.strip() or mode == "keys" else None
    except ValueError:
        value = None
    if mode == "status":
        return None
    if mode == "keys" and isinstance(value, dict):
        return sorted(value)
    if isinstance(value, list):
        rows = [json.dumps(row, sort_keys=True) for row in value]
        return ["JSON list", *(sorted(rows) if mode == "any-order" else rows)]
    lines = output.splitlines()
    return {"any-order": sorted(lines), "first-line": lines[:1]}.get(mode, lines)


def run(target: Target, log=None) -> dict[str, dict]:
    """The result of each command. A repeated command has its number in the key."""
    clients = Clients(target)
    results = {}
    values = {"$WORK": str(target.work), "$NODE": target.environment["RABBITMQ_NODENAME"], "$AMQP": str(target.port),
              "$PID": (target.work / "pid1").read_text().strip()}
    for line in COMMANDS.read_text().splitlines():
        if line.startswith("@"):
            getattr(clients, line[1:])()
        if not line or line.startswith(("#", "@")):
            continue
        mode, command = re.fullmatch(r"(?:([a-z-]+): )?(.*)", line).groups()
        words = shlex.split(re.sub(r"\$[A-Z]+", lambda name: values[name[0]], command))
        words, stdin = (words[:-2], words[-1] + "\n") if "<<<" in words else (words, "")
        ended = target.run_until_answered(words, stdin) if mode == "retry" else target.run(words, stdin)
        if log:
            print(f"$ {command}  [{ended.returncode}]\n{ended.stdout}", end="", file=log)
            print("".join(f"! {line}\n" for line in ended.stderr.splitlines()), end="", file=log, flush=True)
        output = re.sub(r"rabbitmq-cluster-id-[\w-]+", "$ID", ended.stdout)
        output = re.sub(r"(?m)^(\[..\] .* )[\d.]+$", r"\1$VERSION", output)
        for name, value in values.items() if mode != "keys" else ():
            output = re.sub(rf"(?<!\w){re.escape(value)}(?!\w)", name, output)
        keys = (command if count == 1 else f"{command} ({count})" for count in range(1, 100))
        key = next(key for key in keys if key not in results)
        results[key] = {"status": ended.returncode, "output": reduce(mode, output)}
    return results
