"""Runs java/StreamClient.java on three nodes, kills the leader that it names, and reads its sub-batches over AMQP 0-9-1."""

import hashlib
import os
import pathlib
import subprocess

from harness import Broker, StreamCluster

JAVA = pathlib.Path(__file__).parent / "java"
JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]


def class_path():
    """Downloads the jars into the cache directory once."""
    cache = pathlib.Path(os.environ.get("XDG_CACHE_HOME", pathlib.Path.home() / ".cache"))
    jars = cache / "warren" / f"stream-jars-{hashlib.sha256((JAVA / 'pom.xml').read_bytes()).hexdigest()[:12]}"
    if not (jars / "complete").exists():
        subprocess.run(["mvn", "--quiet", "--batch-mode", "dependency:copy-dependencies", f"-DoutputDirectory={jars}"],
                       cwd=JAVA, check=True, env=os.environ | {"MAVEN_OPTS": " ".join(JVM)})
        (jars / "complete").touch()
    return f"{jars}/*"


def main():
    jars = class_path()
    with StreamCluster() as cluster:
        uris = [f"rabbitmq-stream://guest:guest@127.0.0.1:{port}" for port in cluster.stream_ports()]
        survivors = list(cluster.nodes)
        with subprocess.Popen(["java", *JVM, "-cp", jars, JAVA / "StreamClient.java", *uris], stdout=subprocess.PIPE, text=True) as java:
            for line in java.stdout:
                print(line, end="", flush=True)
                if line.startswith("kill "):
                    leader = cluster.leader(line.split()[1])
                    leader.kill()
                    survivors.remove(leader)
        assert java.returncode == 0 and len(survivors) == 2
        received = Broker([], survivors[0].port, 0).consume("batches", lambda body: body == b"499")
        assert [int(body) for _, _, body in received] == list(range(500))
        print("sub-batches with every codec over AMQP 0-9-1: ok")


if __name__ == "__main__":
    main()
