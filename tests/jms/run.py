"""Tests Qpid JMS against three nodes of $WARREN.

Usage: run.py cases [PATTERN]   compare the cases with the recording of Artemis and with intended.toml
       run.py spring            run a Spring application while leaders are killed
       run.py record            record the results of Artemis
"""

import json
import pathlib
import subprocess
import sys
import tempfile
import tomllib

from tests.support import recordings
from tests.support.artemis import artemis
from tests.support.cluster import Cluster, eventually, in_sync
from tests.support.jars import JVM, download

HERE = pathlib.Path(__file__).parent
RECORDING = HERE / "artemis.json"


def run_cases(java, ports, pattern=".*"):
    urls = [f"amqp://127.0.0.1:{port}?jms.requestTimeout=60000&jms.sendTimeout=60000" for port in ports]
    output = subprocess.run([*java, "Cases", pattern, *urls], check=True, stdout=subprocess.PIPE, text=True).stdout
    return dict(sorted(line.split("\t", 1) for line in output.splitlines()))


def record(java):
    with artemis() as port:
        RECORDING.write_text(json.dumps(run_cases(java, [port]), indent=1) + "\n")


def cases(java, pattern=".*"):
    recorded = json.loads(RECORDING.read_text())
    intended = tomllib.loads((HERE / "intended.toml").read_text())
    with Cluster() as cluster:
        results = run_cases(java, [node.port for node in cluster.nodes], pattern)
        if pattern == ".*":
            eventually("free of temporary queues", lambda: all(it["durable"] for it in cluster.nodes[0].get("/api/queues")))
    differences = [(name, it["warren"]) for name, it in intended.items()]
    if wrong := recordings.compare(recorded, results, differences, lambda name: pattern == ".*" or name in results):
        sys.exit("\n".join(wrong))
    print(f"{len(results)} cases: as on Artemis, except for {len(intended.keys() & results.keys())} intended differences")


def spring(java):
    """Kills the leader of the orders, and then the node that most clients are connected to."""
    with Cluster() as cluster:
        url = f"failover:({','.join(f'amqp://127.0.0.1:{node.port}' for node in cluster.nodes)})"

        def busiest():
            nodes = [it["node"] for it in cluster.nodes[0].get("/api/connections")]
            return max(nodes, key=nodes.count)

        victims = iter([lambda: cluster.nodes[0].queue("orders")["leader"], busiest])
        with subprocess.Popen([*java, "SpringFailover", url], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as application:
            try:
                for line in application.stdout:
                    print(line, end="", flush=True)
                    if line == "kill\n":
                        for queue in cluster.nodes[0].get("/api/queues"):
                            eventually("in sync", in_sync(cluster.nodes[0], queue["name"], 3))
                        victim = cluster.named(next(victims)())
                        victim.kill()
                        survivor = next(node for node in cluster.nodes if node is not victim)
                        eventually("failed over", in_sync(survivor, "orders", 2))
                        cluster.run(victim)
                        eventually("back", in_sync(victim, "orders", 3))
                        print(file=application.stdin, flush=True)
            except BaseException:
                application.kill()
                raise
        assert application.returncode == 0 and next(victims, None) is None


def compile_clients(directory):
    """Compiles the clients into a directory. Returns the command that runs one of their classes."""
    path = download(HERE / "java/pom.xml")
    subprocess.run(["javac", *(f"-J{option}" for option in JVM), "-parameters", "-cp", path, "-d", directory,
                    *(HERE / "java").glob("*.java")], check=True)
    return ["java", *JVM, "-cp", f"{directory}:{path}"]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as classes:
        {"cases": cases, "spring": spring, "record": record}[sys.argv[1]](compile_clients(classes), *sys.argv[2:])
