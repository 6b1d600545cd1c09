"""Runs one node of ActiveMQ Artemis. Its jars are downloaded once, into the cache directory."""

import contextlib
import pathlib
import subprocess
import tempfile
from collections.abc import Iterator, Sequence

from tests.support.cluster import free_port
from tests.support.jars import JVM, download

PROJECT = pathlib.Path(__file__).parent / "artemis"


@contextlib.contextmanager
def artemis(options: Sequence[str] = JVM) -> Iterator[int]:
    """Yields the port for AMQP 1.0 and STOMP. Any login is accepted."""
    port = free_port()
    with tempfile.TemporaryDirectory(prefix="artemis-") as data:
        command = ["java", *options, "-cp", download(PROJECT / "pom.xml"), PROJECT / "Artemis.java", str(port), data]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
            if "ready\n" not in server.stdout:
                raise RuntimeError("Artemis did not start")
            yield port
