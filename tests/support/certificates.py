"""A certificate authority for tests of TLS."""

import pathlib
import subprocess


class Authority:
    """Signs certificates into its folder."""

    def __init__(self, folder: pathlib.Path):
        self.folder = folder
        self.certificate = folder / "authority.pem"
        self.openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=authority",
                     "-keyout", "authority-key.pem", "-out", "authority.pem")

    def openssl(self, *arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=self.folder, check=True, capture_output=True)

    def sign(self, name: str, subject: str) -> tuple[str, str]:
        """A certificate and its key; replaces what had the name."""
        (self.folder / f"{name}.ext").write_text("subjectAltName=DNS:localhost,IP:127.0.0.1\n")
        self.openssl("req", "-newkey", "rsa:2048", "-nodes", "-subj", subject,
                     "-keyout", f"{name}-key.new", "-out", f"{name}.csr")
        self.openssl("x509", "-req", "-in", f"{name}.csr", "-CA", "authority.pem", "-CAkey", "authority-key.pem",
                     "-CAcreateserial", "-days", "2", "-extfile", f"{name}.ext", "-out", f"{name}.new")
        certificate, key = self.folder / f"{name}.pem", self.folder / f"{name}-key.pem"
        (self.folder / f"{name}-key.new").rename(key)
        (self.folder / f"{name}.new").rename(certificate)
        return str(certificate), str(key)
