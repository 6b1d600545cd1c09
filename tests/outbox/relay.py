"""Runs the standalone relay."""

import contextlib
import json
import os
import pathlib
import subprocess

from tests.support.cluster import TIMEOUT, free_port, response_to

PROGRAM = pathlib.Path(os.environ["CARGO_TARGET_DIR"]) / "quick/warren-relay"


class Relay:
    """A relay for the outbox `shop`, which `with` stops."""

    def __init__(self, database: str, broker: str, *options: str, program: str | pathlib.Path = PROGRAM):
        self.address = f"127.0.0.1:{free_port()}"
        self.process = subprocess.Popen(
            [program, "--database", database, "--broker", broker, "--outbox", "shop", "--listen", self.address, *options])

    def health(self) -> dict:
        """The report with its HTTP status as `code`; empty until the relay listens."""
        with contextlib.suppress(OSError):
            code, body = response_to(f"http://{self.address}/health")
            return json.loads(body) | {"code": code}
        return {}

    def metrics(self) -> str:
        return response_to(f"http://{self.address}/metrics")[1].decode()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.terminate()
        assert self.process.wait(TIMEOUT) == 0
