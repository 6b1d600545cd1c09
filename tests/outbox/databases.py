"""Temporary database servers on loopback ports, which `with` stops."""

import contextlib
import glob
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile

from tests.support.cluster import eventually, free_port

IS_ROOT = os.geteuid() == 0


class Server(contextlib.ExitStack):
    """A subclass sets `client`, a command that reads SQL, and `address`, a URL with a placeholder for the port."""

    user = None
    stop_signal = signal.SIGKILL

    def __init__(self):
        super().__init__()
        self.port = free_port()
        self.directory = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()))
        if self.user:
            shutil.chown(self.directory, self.user)

    def prepare(self, *command) -> None:
        subprocess.run(command, cwd=self.directory, user=self.user, check=True, capture_output=True)

    def serve(self, *command) -> None:
        process = self.enter_context(subprocess.Popen(command, cwd=self.directory, user=self.user, stderr=subprocess.DEVNULL))
        self.callback(process.send_signal, self.stop_signal)
        try:
            eventually(command[0], lambda: self.sql("select 1"), interval=0.3)
        except TimeoutError:
            self.close()
            raise

    def url(self, port: int | None = None) -> str:
        return self.address.format(port or self.port)

    def sql(self, text: str) -> list[str]:
        done = subprocess.run(self.client, input=text, capture_output=True, text=True, check=False)
        if done.returncode:
            raise OSError(done.stderr)
        return done.stdout.splitlines()

    @contextlib.contextmanager
    def transaction(self, text: str):
        """Runs statements, and commits them at the end of the block."""
        with subprocess.Popen(self.client, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
            print(f"begin; {text}; select 1;", file=client.stdin, flush=True)
            assert client.stdout.readline() == "1\n"
            yield
            client.communicate("commit;")


class PostgresProtocol(Server):
    user = "postgres" if IS_ROOT else None
    stop_signal = signal.SIGQUIT
    address = "postgres://shop@127.0.0.1:{}/postgres?sslmode=disable"

    def __init__(self):
        super().__init__()
        self.programs = max(glob.glob("/usr/lib/postgresql/*/bin"))
        self.client = [f"{self.programs}/psql", "-XqAt", "-v", "ON_ERROR_STOP=1", self.url()]


class Postgres(PostgresProtocol):
    def __init__(self):
        super().__init__()
        self.prepare(f"{self.programs}/initdb", "-N", "-A", "trust", "-U", "shop", "-E", "UTF8", "data")
        self.serve(f"{self.programs}/postgres", "-D", "data", "-p", str(self.port), "-k", "", "-h", "127.0.0.1", "-F")

    def make_read_only(self) -> None:
        self.sql("alter system set default_transaction_read_only = on; select pg_reload_conf()")


class PgBouncer(PostgresProtocol):
    """A pooler in transaction mode, with default settings."""

    # It has no handler for SIGQUIT, which a shell's background jobs ignore.
    stop_signal = signal.SIGKILL

    def __init__(self, server: Postgres):
        super().__init__()
        (self.directory / "ini").write_text(
            f"[databases]\npostgres = host=127.0.0.1 port={server.port} user=shop\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"
            f"listen_port = {self.port}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\n")
        self.serve(shutil.which("pgbouncer") or "/usr/sbin/pgbouncer", "ini")


class MySqlProtocol(Server):
    address = "mysql://shop:secret@127.0.0.1:{}/shop?ssl-mode=disabled"

    def __init__(self):
        super().__init__()
        self.options = ["--no-defaults", f"--datadir={self.directory}/data", "--performance-schema=0", *["--user=root"] * IS_ROOT]
        # A server that starts deletes the temporary tables of all others in that directory.
        self.options.append(f"--tmpdir={self.directory}")

    def start(self, server: str, client: str, *options: str) -> None:
        socket = f"--socket={self.directory}/socket"
        self.client = [client, "--no-defaults", "-uroot", "-NBn", socket]
        self.serve(server, *self.options, socket, f"--port={self.port}", "--bind-address=127.0.0.1", *options)
        self.sql("create database shop; create user shop identified by 'secret'; grant all on shop.* to shop")
        self.client.append("shop")

    def make_read_only(self) -> None:
        self.sql("set global read_only = 1")


class MariaDb(MySqlProtocol):
    def __init__(self):
        super().__init__()
        self.prepare("mariadb-install-db", *self.options, "--skip-test-db", "--auth-root-authentication-method=normal")
        self.start(shutil.which("mariadbd") or "/usr/sbin/mariadbd", "mariadb")


class MySql(MySqlProtocol):
    def __init__(self):
        super().__init__()
        programs = subprocess.check_output([pathlib.Path(__file__).with_name("mysql.sh")], text=True).strip()
        self.prepare(f"{programs}/mysqld", *self.options, "--initialize-insecure")
        self.start(f"{programs}/mysqld", f"{programs}/mysql", "--mysqlx=0")
