"""Certificates for the setups with TLS."""

import pathlib
import ssl
import subprocess

import pika


def create(directory: pathlib.Path, *names: str) -> pika.SSLOptions:
    """Writes NAME.pem and NAME-key.pem for `ca`, `server` and `client`, and returns the client's options. `names` are further
    host names of the server."""
    directory.mkdir()
    signed = ["-CA", "ca.pem", "-CAkey", "ca-key.pem", "-addext", "basicConstraints=CA:FALSE", "-addext",
              ",DNS:".join(["subjectAltName=DNS:broker", *names])]
    for name in ("ca", "server", "client"):
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-subj", f"/CN={name}",
                        "-keyout", f"{name}-key.pem", "-out", f"{name}.pem", *signed * (name != "ca")],
                       cwd=directory, check=True, capture_output=True)
        (directory / f"{name}-key.pem").chmod(0o644)
    context = ssl.create_default_context(cafile=directory / "ca.pem")
    context.load_cert_chain(directory / "client.pem", directory / "client-key.pem")
    return pika.SSLOptions(context, "broker")
