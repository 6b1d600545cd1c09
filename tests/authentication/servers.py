"""The servers behind the backends, on loopback: OpenLDAP with a small directory, and an HTTP service."""

import base64
import contextlib
import http.server
import pathlib
import signal
import socket
import ssl
import subprocess
import threading
import urllib.parse

from tests.support.cluster import eventually, free_port, freeze

BASE = "dc=example,dc=com"
PEOPLE = f"ou=people,{BASE}"
GROUPS = f"ou=groups,{BASE}"
READER = f"uid=reader,{PEOPLE}"
# Each user's descriptions. The last two names contain the syntax of DNs, filters and patterns.
USERS = {"alice": ["reports", "billing"], "bob": ["reports"], "carol": [], "reader": [], "d,e": [], ".*": []}
MEMBERS = {
    "admins": ["alice"],
    "shop-users": ["alice", "bob", "d,e", ".*"],
    "writers": ["alice", "bob"],
    "suspended": ["carol"],
    # The two groups contain each other.
    "staff": ["cn=team"],
    "team": ["bob", "cn=staff"],
}


def password(user: str) -> str:
    return "s3cret-reader" if user == "reader" else f"s3cret &+ü-{user}"


def dn(name: str) -> str:
    return f"{name},{GROUPS}" if name.startswith("cn=") else "uid=" + name.replace(",", "\\,") + f",{PEOPLE}"


def ldif(members: dict[str, list[str]]) -> str:
    entries = [f"dn: {BASE}\nobjectClass: domain\ndc: example"]
    entries += [f"dn: ou={unit},{BASE}\nobjectClass: organizationalUnit\nou: {unit}" for unit in ("people", "groups")]
    for number, (user, descriptions) in enumerate(USERS.items()):
        entries.append(
            f"dn: {dn(user)}\nobjectClass: inetOrgPerson\nuid: {user}\ncn: {user}\nsn: {user}\n"
            f"mail: user{number}@example.com\nuserPassword:: {base64.b64encode(password(user).encode()).decode()}"
            + "".join(f"\ndescription: {text}" for text in descriptions))
    for group, names in members.items():
        entries.append(f"dn: cn={group},{GROUPS}\nobjectClass: groupOfNames\ncn: {group}"
                       + "".join(f"\nmember: {dn(name)}" for name in names))
    return "\n\n".join(entries) + "\n"


class Directory(contextlib.AbstractContextManager):
    """slapd. Only bound users may read, and a bind with an empty password succeeds, as in Active Directory."""

    def __init__(self, work: pathlib.Path, tls: tuple[str, str] | None = None, clients: pathlib.Path | None = None):
        """`tls` is the certificate and its key. With `clients`, a certificate from that authority is required."""
        self.work = work
        self.port = free_port()
        self.tls_port = free_port()
        self.url = f"ldap://127.0.0.1:{self.port}"
        self.urls = f"{self.url} ldaps://127.0.0.1:{self.tls_port}" if tls else self.url
        self.tls = tls
        self.clients = clients
        self.generation = 0
        self.start(MEMBERS)

    def start(self, members: dict[str, list[str]]) -> None:
        self.generation += 1
        data = self.work / f"ldap-{self.port}-{self.generation}"
        config = self.work / f"slapd-{self.port}.conf"
        data.mkdir()
        lines = [f"include /etc/ldap/schema/{name}.schema" for name in ("core", "cosine", "inetorgperson")]
        if self.tls:
            # Binds without TLS are rejected.
            lines += [f"TLSCertificateFile {self.tls[0]}", f"TLSCertificateKeyFile {self.tls[1]}", "security tls=1"]
        if self.clients:
            lines += [f"TLSCACertificateFile {self.clients}", "TLSVerifyClient demand"]
        lines += ["allow bind_anon_dn", "modulepath /usr/lib/ldap", "moduleload back_mdb", "database mdb",
                  f'suffix "{BASE}"', f"directory {data}", "dbnosync",
                  "access to attrs=userPassword by anonymous auth", "access to * by users read"]
        config.write_text("\n".join(lines) + "\n")
        subprocess.run(["/usr/sbin/slapadd", "-f", config], input=ldif(members), text=True, check=True)
        self.process = subprocess.Popen(["/usr/sbin/slapd", "-d", "0", "-f", config, "-h", self.urls])
        eventually("listening", lambda: socket.create_connection(("127.0.0.1", self.port)).close() is None)

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()

    def replace(self, members: dict[str, list[str]]) -> None:
        """Restarts the server with other groups."""
        self.stop()
        self.start(members)

    @contextlib.contextmanager
    def frozen(self):
        """The server accepts connections and answers nothing."""
        freeze(self.process.pid)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def __exit__(self, *_):
        self.stop()


class Service(http.server.ThreadingHTTPServer):
    """Knows the users whose names start with `web`, and denies names that contain `forbidden`."""

    def __init__(self, tls: ssl.SSLContext | None = None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_address[1]}"
        self.requests: list[dict[str, str]] = []
        # A status and a body that replace all answers.
        self.fixed: tuple[int, str] | None = None
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def answer(self, request: dict[str, str]) -> tuple[int, str]:
        self.requests.append(request)
        user = request["username"]
        if self.fixed:
            return self.fixed
        if request["path"] != "/user":
            return 200, "deny" if "forbidden" in str(request) else "allow"
        is_known = user.startswith("web") and request.get("password", password(user)) == password(user)
        return 200, "allow management policymaker" if is_known else "deny"

    def handle_error(self, *_):
        """Brokers close connections when they stop."""

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        self.reply(*self.path.split("?", 1))

    def do_POST(self):
        self.reply(self.path, self.rfile.read(int(self.headers["Content-Length"])).decode())

    def reply(self, path: str, form: str) -> None:
        request = {"method": self.command, "path": path, **dict(urllib.parse.parse_qsl(form, keep_blank_values=True))}
        status, body = self.server.answer(request)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass
