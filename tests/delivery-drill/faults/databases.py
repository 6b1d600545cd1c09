"""PostgreSQL and MariaDB servers, with asynchronous replicas and poolers."""

import contextlib
import glob
import os
import pathlib
import shutil
import signal
import subprocess

from mysql_pooler import MySqlPooler
from tests.support.cluster import NotYet, eventually, free_port

IS_ROOT = os.geteuid() == 0
# PostgreSQL and PgBouncer refuse to run as root.
POSTGRES_USER = "postgres" if IS_ROOT else None


def program(name: str) -> str:
    """Debian installs servers outside of an ordinary user's PATH."""
    versions = sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True)
    return shutil.which(name, path=os.pathsep.join([*versions, os.environ["PATH"], "/usr/sbin"])) or name


def rows_of(client: list[str], script: str) -> list[list[str]]:
    done = subprocess.run(client, input=script, capture_output=True, text=True, check=False, timeout=120)
    if done.returncode:
        raise NotYet(done.stderr)
    return [line.split("\t") for line in done.stdout.splitlines()]


def psql(port: int, database: str) -> list[str]:
    return [program("psql"), "-XqAt", "-F", "\t", "-v", "ON_ERROR_STOP=1", f"postgres://shop@127.0.0.1:{port}/{database}"]


class Server:
    """A process that answers SQL, and crashes at the end of its `with` block."""

    user: str | None = None
    crash_signal = signal.SIGKILL

    def __init__(self, directory: pathlib.Path):
        self.directory = directory
        self.port = free_port()

    def command(self) -> list[str]:
        raise NotImplementedError

    def sql(self, script: str) -> list[list[str]]:
        raise NotImplementedError

    def count(self, rows: str) -> int:
        return int(self.sql(f"select count(*) from {rows}")[0][0])

    def crash(self) -> None:
        self.process.send_signal(self.crash_signal)
        self.process.wait()

    def __enter__(self):
        with open(self.directory / f"{type(self).__name__}.log", "ab") as log, contextlib.ExitStack() as on_failure:
            self.process = subprocess.Popen(self.command(), cwd=self.directory, user=self.user, stdout=log, stderr=log)
            on_failure.callback(self.crash)
            eventually(f"running in {self.directory}", lambda: self.sql("select 1"), interval=0.5)
            on_failure.pop_all()
        return self

    def __exit__(self, *_):
        self.crash()


class PgBouncer(Server):
    """Rotates its server sessions, so that a client which depends on one fails immediately."""

    user = POSTGRES_USER

    def __init__(self, server: Server):
        super().__init__(server.directory)
        (self.directory / "pgbouncer.ini").write_text(
            f"[databases]\npostgres = host=127.0.0.1 port={server.port} user=shop\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\nauth_type = any\n"
            "pool_mode = transaction\nserver_round_robin = 1\nmin_pool_size = 3\n")

    def command(self) -> list[str]:
        return [program("pgbouncer"), "pgbouncer.ini"]

    def sql(self, script: str) -> list[list[str]]:
        return rows_of(psql(self.port, "postgres"), script)

    def transactions(self) -> int:
        names, *rows = rows_of([*psql(self.port, "pgbouncer"), "-P", "tuples_only=off"], "show stats")
        return next(int(row[names.index("total_xact_count")]) for row in rows if row[0] == "postgres")


class Postgres(Server):
    user = POSTGRES_USER
    # It also terminates the backends.
    crash_signal = signal.SIGQUIT
    url = "postgres://shop@127.0.0.1:{}/postgres"
    jdbc_url = "jdbc:postgresql://127.0.0.1:{}/postgres?user=shop"

    @classmethod
    def initialize(cls, directory: pathlib.Path) -> None:
        if cls.user:
            shutil.chown(directory, cls.user)
        subprocess.run([program("initdb"), "-N", "-A", "trust", "-U", "shop", "-E", "UTF8", "--no-locale", "."],
                       cwd=directory, user=cls.user, check=True, stdout=subprocess.DEVNULL)

    def command(self) -> list[str]:
        return [program("postgres"), "-D", ".", "-p", str(self.port), "-k", "", "-h", "127.0.0.1"]

    def sql(self, script: str) -> list[list[str]]:
        return rows_of(psql(self.port, "postgres"), script)

    @contextlib.contextmanager
    def following(self, primary: int):
        (self.directory / "standby.signal").touch()
        (self.directory / "postgresql.auto.conf").write_text(f"primary_conninfo = 'host=127.0.0.1 port={primary} user=shop'\n")
        with self:
            yield self

    def promote(self) -> None:
        assert self.sql("select pg_promote()") == [["t"]]

    def pooler(self) -> PgBouncer:
        return PgBouncer(self)


class MariaDb(Server):
    url = "mysql://root@127.0.0.1:{}/test"
    jdbc_url = "jdbc:mariadb://127.0.0.1:{}/test?user=root"

    @staticmethod
    def options(directory: pathlib.Path) -> list[str]:
        return ["--no-defaults", f"--datadir={directory}", f"--tmpdir={directory}", "--innodb-log-file-size=8M",
                "--innodb-buffer-pool-size=32M", *(["--user=root"] if IS_ROOT else [])]

    @classmethod
    def initialize(cls, directory: pathlib.Path) -> None:
        subprocess.run([program("mariadb-install-db"), *cls.options(directory), "--auth-root-authentication-method=normal",
                        "--innodb-flush-method=nosync"], check=True, capture_output=True)

    def command(self) -> list[str]:
        return [program("mariadbd"), *self.options(self.directory), "--bind-address=127.0.0.1", f"--port={self.port}",
                "--socket=socket", "--pid-file=pid", "--log-bin=binlog", "--sync-binlog=1", f"--server-id={self.port}"]

    def sql(self, script: str) -> list[list[str]]:
        return rows_of(["mariadb", "--no-defaults", "-BN", "-h", "127.0.0.1", "-P", str(self.port), "-u", "root", "test"], script)

    @contextlib.contextmanager
    def following(self, primary: int):
        with self:
            self.sql(f"set global read_only = 1; change master to master_host = '127.0.0.1', master_port = {primary}, "
                     "master_user = 'root'; start slave")
            yield self

    def promote(self) -> None:
        self.sql("stop slave; reset slave all; set global read_only = 0")

    def pooler(self) -> MySqlPooler:
        return MySqlPooler(self.port)


Database = Postgres | MariaDb
