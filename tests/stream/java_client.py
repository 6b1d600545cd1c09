"""Runs java/StreamClient.java on three nodes, kills the leader that it names, and reads its sub-batches over AMQP 0-9-1."""

import pathlib
import subprocess

from tests.stream.harness import Broker, StreamCluster
from tests.support.jars import JVM, download

JAVA = pathlib.Path(__file__).parent / "java"


def main():
    jars = download(JAVA / "pom.xml")
    with StreamCluster() as cluster:
        uris = [f"rabbitmq-stream://guest:guest@127.0.0.1:{port}" for port in cluster.listeners("stream")]
        survivors = list(cluster.nodes)
        with subprocess.Popen(["java", *JVM, "-cp", jars, JAVA / "StreamClient.java", *uris], stdout=subprocess.PIPE, text=True) as java:
            for line in java.stdout:
                print(line, end="", flush=True)
                if line.startswith("kill "):
                    leader = cluster.leader_of(line.split()[1])
                    leader.kill()
                    survivors.remove(leader)
        assert java.returncode == 0 and len(survivors) == 2
        received = Broker([], survivors[0].port, 0).consume("batches", lambda body: body == b"499")
        assert [int(body) for _, _, body in received] == list(range(500))
        print("sub-batches with every codec over AMQP 0-9-1: ok")


if __name__ == "__main__":
    main()
