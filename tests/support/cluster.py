"""The cluster fixture of the Python tests: real processes on free ports, managed with `warren cluster`."""

import base64
import concurrent.futures
import contextlib
import http.client
import json
import os
import pathlib
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
import tomllib
import urllib.error
import urllib.parse
import urllib.request

import pika
from pika.adapters.utils import connection_workflow
from tests.support.processes import check_no_panic, is_gone, resident_bytes, spawn

# The errors of a connection that is refused, interrupted or not answered.
CONNECTION_ERRORS = (pika.exceptions.AMQPError, connection_workflow.AMQPConnectorException, OSError)
WARREN = os.environ.get("WARREN", "warren")
TIMEOUT = 60.0
PERSISTENT = pika.BasicProperties(delivery_mode=2)
# On a busy machine, a node would lose the default lease, and then refuse commands and close its MQTT connections.
LONG_LEASE = "cluster.lease=5s"


def basic_login(user: str, password: str) -> str:
    """The value of an `Authorization` header."""
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def request(url: str, method: str = "GET", body=None, user: str = "guest", timeout: float = TIMEOUT):
    """Opens a URL with a JSON body, as a user whose password is its name. Raises `HTTPError` for an error status."""
    headers = {"Authorization": basic_login(user, user), "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    return urllib.request.urlopen(urllib.request.Request(url, data, headers, method=method), timeout=timeout)


def response_to(url: str, method: str = "GET", body=None, timeout: float = TIMEOUT) -> tuple[int, bytes]:
    """The status and body of the response to a request, whether or not it is an error."""
    try:
        response = request(url, method, body, timeout=timeout)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read()


class Node:
    """One node, identified by its directory."""

    def __init__(self, directory: pathlib.Path, program: str | None = None):
        self.directory = directory
        config = tomllib.loads((directory / "config.toml").read_text())
        self.name = config["node"]["name"]
        host, port = config["amqp"]["listen"].rsplit(":", 1)
        self.host = host
        self.port = int(port)
        self.uri = f"amqp://guest:guest@{host}:{port}"
        self.http = "http://" + config["http"]["listen"]
        self.http_port = int(self.http.rsplit(":", 1)[1])
        # A command that wraps the server, such as `ip netns exec`.
        self.prefix: list[str] = []
        self.program = program or WARREN

    @property
    def pid(self) -> int:
        return int((self.directory / "pid").read_text())

    def live_pid(self) -> int:
        """A signal to a zombie succeeds without effect, and a node that has just started has not replaced its pid file yet."""

        def look() -> int | None:
            pid = int((self.directory / "pid").read_text() or 0)
            return None if is_gone(pid) else pid

        return eventually(f"running: {self.name}", look)

    def parameters(self, **more) -> pika.ConnectionParameters:
        """The parameters for a pika connection to this node."""
        return pika.ConnectionParameters(self.host, self.port, **more)

    def connect(self, **more) -> pika.BlockingConnection:
        return pika.BlockingConnection(self.parameters(**more))

    @contextlib.contextmanager
    def channel(self, confirm: bool = False, **more):
        """A channel on its own connection, for the duration of a block."""
        with self.connect(**more) as connection:
            yield confirming(connection) if confirm else connection.channel()

    def declare(self, queue: str, arguments: dict | None = None) -> None:
        """Declares a durable queue."""
        with self.channel() as channel:
            channel.queue_declare(queue, durable=True, arguments=arguments)

    def publish(self, exchange: str, key: str, bodies, properties=PERSISTENT, confirm: bool = False) -> None:
        with self.channel(confirm) as channel:
            for body in bodies:
                channel.basic_publish(exchange, key, body, properties)

    def kill(self) -> None:
        """Kills the node, and waits until its ports are free."""
        self.end(signal.SIGKILL)

    def stop(self) -> None:
        """Shuts the node down, and waits until its ports are free."""
        self.end(signal.SIGTERM)

    def end(self, how: signal.Signals) -> None:
        """Sends a signal, and waits until the process is gone."""
        pid = self.live_pid()
        os.kill(pid, how)
        eventually("dead", lambda: is_gone(pid))

    def run(self, **environment: str) -> subprocess.Popen:
        """Runs the stopped node, as an operator does."""
        command = [*self.prefix, self.program, "server", "--config", self.directory / "config.toml"]
        return spawn(command, self.directory / "log", os.environ | environment, new_session=True)

    def attempt(self, *arguments) -> subprocess.CompletedProcess:
        """Runs a `warren` command against this node, and captures its output."""
        return subprocess.run([WARREN, *arguments, "--node", self.http], check=False, capture_output=True, text=True)

    def warren(self, *arguments) -> str:
        """Runs a `warren` command that must succeed, and returns its output."""
        return subprocess.run([WARREN, *arguments, "--node", self.http], check=True, stdout=subprocess.PIPE, text=True).stdout

    def report(self, *arguments):
        """Runs a `warren` command that must succeed, and returns its JSON document."""
        return json.loads(self.warren(*arguments, "--json"))

    def apply(self, policies: str) -> None:
        """Applies the text of a policy file."""
        (file := self.directory / "applied.toml").write_text(policies)
        self.warren("policy", "apply", file)

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")

    def rss(self) -> int:
        """Resident memory in bytes."""
        return resident_bytes([self.pid])

    def text(self, path: str) -> str:
        """The body of the response to a GET request."""
        with request(self.http + path) as response:
            return response.read().decode()

    def get(self, path: str):
        """A resource of the management API."""
        return json.loads(self.text(path))

    def put(self, path: str, body, method: str = "PUT") -> None:
        """Changes a resource of the management API."""
        request(self.http + path, method, body).close()

    def status(self, method: str, path: str, body=None) -> int:
        """The status of the response to a request, whether or not it is an error."""
        return response_to(self.http + path, method, body)[0]

    def find_listener(self, protocol: str) -> int | None:
        """The port of a listener such as `stomp` or `http/web-mqtt`. A port that the system chose changes at each start."""
        own = (it for it in self.get("/api/overview")["listeners"] if it["node"].split("@")[-1] == self.name)
        return next((it["port"] for it in own if it["protocol"] == protocol), None)

    def listener(self, protocol: str) -> int:
        """Waits until the node listens for a protocol, and returns the port."""
        return eventually(f"listening for {protocol} on {self.name}", lambda: self.find_listener(protocol))

    def queue(self, name: str) -> dict | None:
        """The API's description of a queue in the vhost `/`."""
        found = self.get(f"/api/queues?vhost=%2F&name={urllib.parse.quote(name)}")
        return found[0] if found else None

    def running_queue(self, name: str) -> dict:
        """Waits until a queue's leader responds, and returns the description. Without that response, all counts are 0."""

        def look() -> dict:
            row = self.queue(name)
            if not row or row["state"] != "running":
                raise NotYet(row)
            return row

        return eventually(f"running: queue {name}", look)


class Cluster:
    """Starts a cluster with `OPTION=VALUE` settings, which `with` stops and deletes.

    With `data`, it refers to the running cluster in that directory instead, and leaves it running.
    With `nodes=0`, the test configures each node with `add`. `program` replaces $WARREN.

    The `with` block fails if a node has panicked, unless the test has set `expects_panic`.
    """

    expects_panic = False

    def __init__(self, *settings: str, nodes: int = 3, name: str | None = None, data: str | None = None, program: str | None = None):
        self.own = data is None
        self.program = program or WARREN
        self.processes: list[subprocess.Popen] = []
        self.data = pathlib.Path(data or tempfile.mkdtemp(prefix="warren-test-"))
        if self.own and nodes:
            settings = (*settings, f'cluster.name="{name}"') if name else settings
            more = [option for setting in settings for option in ("--set", setting)]
            self.up("--nodes", str(nodes), "--amqp-port", "0", "--http-port", "0", *more)
        directories = sorted(self.data.glob("node-*"), key=lambda directory: int(directory.name.split("-")[1]))
        self.nodes = [Node(directory, self.program) for directory in directories]

    def add(self, config: str) -> Node:
        """Creates a stopped node with this configuration. The node must write its pid to the file `pid` in its directory."""
        directory = self.data / f"node-{len(self.nodes) + 1}"
        directory.mkdir()
        (directory / "config.toml").write_text(config)
        self.nodes.append(Node(directory, self.program))
        return self.nodes[-1]

    def up(self, *options: str) -> None:
        """Starts the nodes that are not running."""
        subprocess.run([self.program, "cluster", "up", "--detach", "--data", self.data, *options],
                       check=True, stdout=subprocess.DEVNULL)

    def run(self, node: Node, **environment: str) -> None:
        """Runs one stopped node."""
        self.processes.append(node.run(**environment))

    def run_all(self, **environment: str) -> None:
        """Runs all nodes. Unlike `up`, it does not wait until they serve."""
        for node in self.nodes:
            self.run(node, **environment)

    def kill_all(self) -> None:
        for node in self.nodes:
            node.kill()

    def named(self, name: str) -> Node:
        """The node of that name."""
        return next(node for node in self.nodes if node.name == name)

    def others(self, node: Node) -> list[Node]:
        return [other for other in self.nodes if other is not node]

    def leader_of(self, queue: str) -> Node:
        """The leader of a queue, once all three replicas are in sync."""
        return self.named(eventually("in sync", in_sync(self.nodes[0], queue, 3))["leader"])

    def listeners(self, protocol: str) -> list[int]:
        """Each node's port for a protocol."""
        return [node.listener(protocol) for node in self.nodes]

    def describe(self, *paths: str) -> str:
        """Each node's response to these requests and the end of its log, to explain a failure."""
        lines = []
        for node in self.nodes:
            try:
                for path in paths:
                    lines += [f"--- {path} of {node.name}", response_to(node.http + path, timeout=10)[1][:20_000].decode(errors="replace")]
            except (OSError, http.client.HTTPException) as error:
                lines.append(f"--- {node.name} does not respond: {error!r}")
            with contextlib.suppress(FileNotFoundError):
                lines += [f"--- the end of {node.name}'s log", *node.log().splitlines()[-40:]]
        return "\n".join(lines)

    @contextlib.contextmanager
    def described_on_failure(self):
        """For unittest, whose `enterContext` does not pass a test's failure to `__exit__`."""
        try:
            yield
        except Exception as error:
            error.add_note(self.describe("/health", "/api/nodes", "/api/queues"))
            raise

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        if not self.own:
            return
        if kind is not None:
            print(self.describe("/health", "/api/queues", "/api/federation-links", "/api/sites"))
        subprocess.run([self.program, "cluster", "down", "--timeout", "20s", "--data", self.data],
                       check=False, stdout=subprocess.DEVNULL)
        for process in self.processes:
            process.wait()
        try:
            if not self.expects_panic:
                check_no_panic(*self.data.glob("node-*/log"))
        finally:
            shutil.rmtree(self.data, ignore_errors=True)


def confirming(connection: pika.BlockingConnection):
    """A new channel in confirm mode."""
    channel = connection.channel()
    channel.confirm_delivery()
    return channel


def free_port() -> int:
    """A port for a server that starts later. It is below the ephemeral range and the range of `warren cluster`."""
    while True:
        port = random.randrange(12_000, 20_000)
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


class NotYet(Exception):
    """Raised by a condition of `eventually` to report what is still missing."""


def eventually(what: str, look, timeout: float = TIMEOUT, interval: float = 0.05):
    """Polls `look` every `interval` seconds until it returns a true value, and returns that value."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            found = look()
            instead = None
        except (OSError, NotYet) as error:
            found = None
            instead = error
        if found:
            return found
        if time.monotonic() > deadline:
            raise TimeoutError(f"not {what} after {timeout} s ({instead})")
        time.sleep(interval)


def await_count(what: str, count, goal: int) -> None:
    """Waits until `count()` reaches the goal, at any rate. Fails only if the count stops rising for `TIMEOUT` seconds."""
    while (reached := count()) < goal:
        eventually(f"more than {reached} of {goal} {what}", lambda: count() > reached)


def in_background(work) -> concurrent.futures.Future:
    """Runs a function in a daemon thread, which cannot keep a failed test from exiting. The future has its exception."""
    future = concurrent.futures.Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def retry_with_longer_timers(attempt) -> None:
    """Runs a scenario that must act within a timer of the broker, such as a heartbeat interval.

    `attempt` multiplies that timer by its argument. If it fails, it is repeated with a longer timer.
    """
    for pace in (1, 4):
        try:
            return attempt(pace)
        except (AssertionError, *CONNECTION_ERRORS) as error:
            print(f"repeating with longer timers after {error!r}")
    return attempt(16)


def skipped(what: str, why: str) -> None:
    """Reports a test outside unittest that cannot run here. The runner counts these lines."""
    print(f"SKIPPED: {what}: {why}", flush=True)


def freeze(pid: int) -> None:
    """Stops a process, and waits for all its threads: they keep running until one of them has handled the signal."""
    assert not is_gone(pid), "the process to freeze has exited"
    os.kill(pid, signal.SIGSTOP)

    def is_frozen() -> bool:
        return all(stat.read_text().rpartition(") ")[2][0] in "TtZ" for stat in pathlib.Path(f"/proc/{pid}/task").glob("*/stat"))

    eventually("frozen", is_frozen)


def in_sync(node: Node, queue: str, replicas: int):
    """For `eventually`: the queue runs and all replicas are in sync."""

    def look():
        found = node.queue(queue)
        return found if found and found["state"] == "running" and len(found["in_sync"]) == replicas else None

    return look
