"""An S3 server on loopback with static keys: moto, or SeaweedFS if $S3_SERVER is `seaweedfs`.

    with S3() as s3, Cluster(*s3.settings()) as cluster:
        with s3.outage():
            ...

Only SeaweedFS checks signatures.
"""

import contextlib
import json
import os
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import urllib.parse
from collections.abc import Iterator
from typing import Self

import botocore.config
import botocore.exceptions
import botocore.session
from tests.remote.sites import Relay
from tests.support.certificates import Authority
from tests.support.cluster import NotYet, eventually, free_port
from tests.support.processes import running

HERE = pathlib.Path(__file__).parent
IS_SEAWEEDFS = {"moto": False, "seaweedfs": True}[os.environ.get("S3_SERVER", "moto")]
BUCKET = "archive"
PREFIX = "warren"
REGION = "us-east-1"
ACCESS_KEY = "WARRENTESTACCESSKEY"
SECRET_KEY = "secret-key-of-the-test-bucket"
REQUEST_LINE = re.compile(rb"((?:GET|HEAD|PUT|POST|DELETE) /\S*) HTTP/1\.1\r\n")


class RecordingRelay(Relay):
    """Records the method and target of each HTTP request in `requests`."""

    def __init__(self, server: "S3"):
        self.requests: list[str] = []
        super().__init__(server)

    def observe(self, data: bytes) -> None:
        # Clients do not pipeline, so a request starts a read.
        if line := REQUEST_LINE.match(data):
            self.requests.append(urllib.parse.unquote(line[1].decode()))


class S3:
    """Runs a server with one empty bucket during a `with` block.

    Nodes connect through `relay`. This class connects directly, so its methods also work during an outage.
    With `tls`, the server also listens on `tls_port`, with a certificate from `authority`.
    """

    host = "127.0.0.1"

    def __init__(self, tls: bool = False):
        self.tls = tls

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack:
            self.directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="warren-s3-")))
            self.credentials = self.directory / "credentials"
            self.write_credentials(SECRET_KEY)
            self.ports = distinct_ports()
            self.port = next(self.ports)
            self.tls_port = next(self.ports)
            self.endpoint = f"http://{self.host}:{self.port}"
            self.authority = Authority(self.directory) if self.tls else None
            identity = self.authority.sign("server", "/CN=localhost") if self.authority else None
            command = self.seaweedfs_command(identity, stack) if IS_SEAWEEDFS else self.moto_command(identity)
            # The developer's own AWS and proxy settings must not reach the server.
            environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory), "AWS_EC2_METADATA_DISABLED": "true"}
            self.process = stack.enter_context(running(command, self.directory / "log", environment))
            self.client = stack.enter_context(contextlib.closing(connect(self.endpoint)))
            eventually("serving S3", self.create_bucket, 180)
            self.relay = stack.enter_context(contextlib.closing(RecordingRelay(self)))
            self.stack = stack.pop_all()
        return self

    def __exit__(self, *_) -> None:
        self.stack.close()

    def moto_command(self, identity: tuple[str, str] | None) -> list[str]:
        return [sys.executable, str(HERE / "moto_server.py"), str(self.port), *([str(self.tls_port), *identity] if identity else [])]

    def seaweedfs_command(self, identity: tuple[str, str] | None, cleanup: contextlib.ExitStack) -> list[str]:
        user = {"name": "warren", "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}], "actions": ["Admin"]}
        (users := self.directory / "users.json").write_text(json.dumps({"identities": [user]}))
        options = {"dir": self.directory, "ip": self.host, "ip.bind": self.host, "master.telemetry": "false", "master.peers": "none",
                   "s3": "true", "s3.config": users, "s3.port": self.port, "s3.port.grpc": next(self.ports), "s3.port.iceberg": 0,
                   "s3.localSocket": self.directory / "s3.sock", "filer.localSocket": self.directory / "filer.sock",
                   "volume.max": 32}
        options |= {f"{part}.{port}": next(self.ports) for part in ("master", "volume", "filer") for port in ("port", "port.grpc")}
        # No option moves these sockets into the temporary directory.
        for part in ("master", "volume", "filer", "s3"):
            cleanup.callback(pathlib.Path(f"/tmp/seaweedfs-{part}-grpc-{options[f'{part}.port.grpc']}.sock").unlink, missing_ok=True)
        if identity:
            options |= {"s3.port.https": self.tls_port, "s3.cert.file": identity[0], "s3.key.file": identity[1]}
        program = subprocess.check_output([HERE / "seaweedfs.sh"], text=True).strip()
        return [program, "-logtostderr", "server", *(f"-{name}={value}" for name, value in options.items())]

    def create_bucket(self) -> bool:
        assert self.process.poll() is None, (self.directory / "log").read_text()
        socket.create_connection((self.host, self.port)).close()
        try:
            if not self.client.list_buckets().get("Buckets"):
                self.client.create_bucket(Bucket=BUCKET)
            # SeaweedFS accepts requests before it can store objects.
            self.put("probe", b"probe")
            self.delete("probe")
        except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError) as error:
            raise NotYet(error) from error
        return True

    def recreate_bucket(self) -> None:
        """Deletes all objects. SeaweedFS frees their space immediately only if the bucket is deleted too."""
        for key in self.objects():
            self.delete(key)
        self.client.delete_bucket(Bucket=BUCKET)
        eventually("serving S3", self.create_bucket)

    def write_credentials(self, secret_key: str) -> None:
        """Replaces the nodes' credentials file atomically."""
        new = self.credentials.with_suffix(".new")
        new.write_text(f"[default]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {secret_key}\n")
        new.rename(self.credentials)

    def settings(self, prefix: str = PREFIX, **options: object) -> list[str]:
        """The `[archive]` settings for `Cluster`, such as `settings(restore_window="5s")`. `None` omits an option."""
        defaults = {"url": f"s3://{BUCKET}/{prefix}", "endpoint": f"http://{self.host}:{self.relay.port}", "region": REGION,
                    "credentials_file": self.credentials, "interval": "1s"}
        return [f"archive.{name.replace('_', '-')}={value}" for name, value in (defaults | options).items() if value is not None]

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        """Makes the server unreachable for the nodes during a block."""
        self.relay.cut()
        try:
            yield
        finally:
            self.relay.heal()

    def objects(self, containing: str = "") -> dict[str, int]:
        """The size in bytes of each object whose key contains a text, sorted by key."""
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
        return dict(sorted((it["Key"], it["Size"]) for page in pages for it in page.get("Contents", []) if containing in it["Key"]))

    def get(self, key: str) -> bytes:
        return self.client.get_object(Bucket=BUCKET, Key=key)["Body"].read()

    def put(self, key: str, content: bytes) -> None:
        self.client.put_object(Bucket=BUCKET, Key=key, Body=content)

    def delete(self, key: str) -> None:
        self.client.delete_object(Bucket=BUCKET, Key=key)


def distinct_ports() -> Iterator[int]:
    used = set()
    while True:
        if (port := free_port()) not in used:
            used.add(port)
            yield port


def connect(endpoint: str):
    """A botocore client that ignores the developer's AWS profile and proxies."""
    no_file = (None, None, os.devnull, None)
    session = botocore.session.Session({"profile": (None, None, None, None), "config_file": no_file, "credentials_file": no_file})
    config = botocore.config.Config(signature_version="s3v4", s3={"addressing_style": "path"}, proxies={}, defaults_mode="legacy",
                                    request_checksum_calculation="when_required", response_checksum_validation="when_required")
    return session.create_client("s3", REGION, endpoint_url=endpoint, aws_access_key_id=ACCESS_KEY, aws_secret_access_key=SECRET_KEY,
                                 config=config)
