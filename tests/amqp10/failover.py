"""Runs third-party clients on three nodes, and kills the leader of their queues under load.

Each client gets a port, a queue and a count. It publishes numbered messages and consumes them. It prints "kill" when
`count` of them are accepted, and sends `count` more after a line on its input. Finally it prints how many messages it
has sent, how many were accepted, and how many different ones it has received.

    failover.py CLIENT...     proton, rhea, rhea-websocket, go, java, java-recovery
"""

import contextlib
import functools
import hashlib
import pathlib
import shutil
import subprocess
import sys

from tests.amqp10.harness import Broker
from tests.support.cluster import Cluster, eventually, in_sync
from tests.support.jars import CACHE, JVM, download

CLIENTS = pathlib.Path(__file__).parent / "clients"
COUNT = 300


@functools.cache
def built(name, *command):
    """Runs a command in a copy of a client's directory, which is cached."""
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in sorted((CLIENTS / name).iterdir()))).hexdigest()[:12]
    cache = CACHE / f"amqp10-{name}-{digest}"
    if not (cache / "complete").exists():
        shutil.copytree(CLIENTS / name, cache, dirs_exist_ok=True)
        subprocess.run(command, cwd=cache, check=True)
        (cache / "complete").touch()
    return cache


def command(client):
    match client.split("-")[0]:
        case "proton":
            # Debian's package is for the system's interpreter.
            return ["/usr/bin/python3", CLIENTS / "qpid_proton.py"]
        case "rhea":
            return ["node", built("node", "npm", "install", "--silent", "--no-audit", "--no-fund") / "load.js"]
        case "go":
            return [built("go", "go", "build", "-mod=mod", "-o", "load") / "load"]
        case "java":
            return ["java", *JVM, "-cp", download(CLIENTS / "java/pom.xml"), CLIENTS / "java/Load.java"]
    sys.exit(__doc__)


def address(client, leader, survivor):
    if client == "rhea-websocket":
        return f"ws://127.0.0.1:{survivor.listener('http/web-amqp')}/ws"
    return f"{leader.port},{survivor.port}" if client == "java-recovery" else str(survivor.port)


def main(clients):
    commands = {client: command(client) for client in clients}
    with Cluster('web-amqp.listen="127.0.0.1:0"') as cluster, contextlib.ExitStack() as stack:
        (leader, *survivors) = cluster.nodes
        broker = Broker.of(cluster)
        processes = {}
        stack.callback(broker.close)
        for client in clients:
            arguments = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
            assert broker.connect(leader.port).request("PUT", f"/queues/{client}", {"arguments": arguments})[0] == 201
            assert eventually("in sync", in_sync(leader, client, 3))["leader"] == leader.name
        for index, client in enumerate(clients):
            arguments = [address(client, leader, survivors[index % 2]), client, str(COUNT)]
            processes[client] = stack.enter_context(subprocess.Popen(
                ["timeout", "300", *commands[client], *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
            stack.callback(processes[client].terminate)
        for client, process in processes.items():
            assert process.stdout.readline() == "kill\n", client
        leader.kill()
        for process in processes.values():
            print(file=process.stdin, flush=True)
        for client, process in processes.items():
            sent, accepted, received = map(int, process.stdout.readline().split())
            print(f"{client}: {sent} sent, {accepted} accepted, {received} received")
            assert sent == accepted == received >= 2 * COUNT and process.wait() == 0


if __name__ == "__main__":
    main(sys.argv[1:])
