"""A certificate authority for tests of TLS."""

import pathlib
import ssl
import subprocess


class Authority:
    """Signs certificates into its directory."""

    def __init__(self, directory: pathlib.Path):
        self.directory = directory
        self.certificate = directory / "authority.pem"
        self.openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=authority",
                     "-keyout", "authority-key.pem", "-out", "authority.pem")

    def openssl(self, *arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=self.directory, check=True, capture_output=True)

    def sign(self, name: str, subject: str, hosts: str = "DNS:localhost,IP:127.0.0.1") -> tuple[str, str]:
        """A certificate and its key; replaces what had the name."""
        (self.directory / f"{name}.ext").write_text(f"subjectAltName={hosts}\n")
        self.openssl("req", "-newkey", "rsa:2048", "-nodes", "-subj", subject,
                     "-keyout", f"{name}-key.new", "-out", f"{name}.csr")
        self.openssl("x509", "-req", "-in", f"{name}.csr", "-CA", "authority.pem", "-CAkey", "authority-key.pem",
                     "-CAcreateserial", "-days", "2", "-extfile", f"{name}.ext", "-out", f"{name}.new")
        certificate = self.directory / f"{name}.pem"
        key = self.directory / f"{name}-key.pem"
        (self.directory / f"{name}-key.new").rename(key)
        (self.directory / f"{name}.new").rename(certificate)
        return str(certificate), str(key)

    def node_settings(self, clients: str = "optional") -> list[str]:
        """Signs the certificate `server`. Returns the settings for serving it, and for logins by certificate."""
        certificate, key = self.sign("server", "/CN=localhost")
        return [f"tls.certificate={certificate}", f"tls.key={key}", f"tls.authorities={self.certificate}",
                f"tls.client-certificates={clients}", "tls.login-from=common-name"]

    def client_context(self, user: str | None = None) -> ssl.SSLContext:
        """Trusts this authority, and presents a new certificate for the user, if there is one."""
        context = ssl.create_default_context(cafile=self.certificate)
        if user:
            context.load_cert_chain(*self.sign(user, f"/CN={user}"))
        return context
