# SPDX-License-Identifier: Apache-2.0
"""Real SQL servers on free loopback ports, each with the sample tables and a user who may only read them."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from harness import DEADLINE, Deadline
from harness.broker import ROOT
from harness.ports import free_ports
from harness.transport import LOOPBACK

DATABASE, LOGIN = "mqtt", "corqtt"
# A URL or a DSN that is put together from texts would break on it.
PASSWORD = "db@pass:word/4711?#"


def program(name, *folders):
    found = shutil.which(name, path=os.pathsep.join([*map(str, folders), os.environ["PATH"], "/usr/sbin"]))
    assert found, f"{name} is not installed; scripts/test.sh auth installs it"
    return found


class Database:
    """Up when the constructor returns. Its data outlives `kill`."""

    # Whom the server runs as; None is the user of the tests.
    user = None
    # The files of its certificate and key.
    tls = None

    def __init__(self):
        # not in TMPDIR, which another user may be unable to enter, and which may be too long for a socket's path
        self.directory = Path(tempfile.mkdtemp(prefix="corqtt-sql-", dir="/tmp"))
        self.process = None
        try:
            if self.user:
                shutil.chown(self.directory, user=self.user)
            self.initialise()
            (self.port,) = free_ports(1)
            self.start()
            self.create_tables()
        except BaseException:
            self.close()
            raise

    def run(self, command, **options):
        done = subprocess.run(command, check=False, cwd=self.directory, capture_output=True, encoding="utf-8", **options)
        if done.returncode:
            raise OSError(f"{command[0]} failed: {done.stdout}{done.stderr}")
        return done.stdout

    def start(self):
        log = self.directory / "server.log"
        with log.open("a") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            self.process = subprocess.Popen(self.command(), cwd=self.directory, **streams, user=self.user)
        deadline = Deadline(f"{type(self).__name__} answers", DEADLINE * 4)
        while self.process.poll() is None:
            try:
                return self.sql("SELECT 1", database=None)
            except OSError:
                deadline.pause()
        raise ChildProcessError(log.read_text())

    def sql(self, text, database=DATABASE):
        """Runs statements as the administrator, and returns the values that they select."""
        return self.run(self.client(database), input=text)

    def locked(self, table):
        return self.holding(self.LOCK.format(table))

    @contextlib.contextmanager
    def holding(self, statements):
        """Another session has run these statements, and holds their locks meanwhile."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(self.client(DATABASE), cwd=self.directory, **pipes) as session:
            print(f"{statements}; SELECT 'locked';", file=session.stdin, flush=True)
            assert session.stdout.readline() == "locked\n"
            yield

    def own_copy(self, path, name):
        """A copy of a file that only the server's user can read, as servers want their keys."""
        copy = Path(shutil.copyfile(path, self.directory / name))
        copy.chmod(0o600)
        if self.user:
            shutil.chown(copy, user=self.user)
        return copy

    def use_certificate(self, certificate, key):
        """Restarts the server with TLS."""
        self.kill()
        self.tls = self.own_copy(certificate, "tls.pem"), self.own_copy(key, "tls.key")
        self.start()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def close(self):
        if self.process is not None and self.process.poll() is None:
            self.kill()
        shutil.rmtree(self.directory, ignore_errors=True)


class Postgres(Database):
    # It refuses to run as root.
    user = "nobody" if os.geteuid() == 0 else None
    LOCK = "BEGIN; LOCK TABLE {}"

    def initialise(self):
        self.folders = sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)
        options = ["-U", "postgres", "--auth-local=trust", "--auth-host=scram-sha-256", "-E", "UTF8", "--locale=C", "-N"]
        self.run([program("initdb", *self.folders), "-D", "data", *options], user=self.user)

    def command(self):
        options = ["-h", LOOPBACK, "-p", str(self.port), "-k", self.directory, "-F", "-c", "shared_buffers=16MB"]
        if self.tls:
            options += ["--ssl=on", f"--ssl_cert_file={self.tls[0]}", f"--ssl_key_file={self.tls[1]}"]
        return [program("postgres", *self.folders), "-D", "data", *options]

    def create_tables(self):
        self.sql(f"CREATE DATABASE {DATABASE}; CREATE USER {LOGIN} PASSWORD '{PASSWORD}'", database=None)
        self.sql((ROOT / "configs/auth/postgresql.sql").read_text() + f"GRANT pg_read_all_data TO {LOGIN}")

    def client(self, database):
        options = ["-XqAt", "-v", "ON_ERROR_STOP=1", "-h", self.directory, "-p", str(self.port), "-U", "postgres"]
        return [program("psql", *self.folders), *options, f"dbname={database or 'postgres'} client_encoding=UTF8"]

    def sessions(self):
        """For each session of the broker's login, whether it runs a statement."""
        states = self.sql(f"SELECT state = 'active' FROM pg_stat_activity WHERE usename = '{LOGIN}'")
        return [state == "t" for state in states.split()]

    def allow_changes(self):
        self.sql(f"GRANT pg_write_all_data TO {LOGIN}")

    def kill(self):
        """As a crash: SIGKILL would leave the server's children behind."""
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait()

    @staticmethod
    def literal(text):
        return f"convert_from('\\x{text.encode().hex()}', 'UTF8')"


class MariaDb(Database):
    LOCK = "LOCK TABLES {} WRITE"

    def options(self):
        small = ["--innodb-buffer-pool-size=16M", "--innodb-log-file-size=8M", "--skip-log-bin", "--skip-name-resolve"]
        as_root = ["--user=root"] if os.geteuid() == 0 else []
        return ["--no-defaults", f"--datadir={self.directory}/data", f"--tmpdir={self.directory}", *as_root, *small]

    def initialise(self):
        self.server = program("mariadbd")
        self.run([program("mariadb-install-db"), *self.options(), "--auth-root-authentication-method=normal", "--skip-test-db"])

    def command(self):
        network = [f"--bind-address={LOOPBACK}", f"--port={self.port}", f"--socket={self.directory}/socket"]
        tls = [f"--ssl-cert={self.tls[0]}", f"--ssl-key={self.tls[1]}"] if self.tls else []
        return [self.server, *self.options(), *network, *tls]

    def create_tables(self):
        user = f"CREATE USER {LOGIN} IDENTIFIED BY '{PASSWORD}'; GRANT SELECT ON *.* TO {LOGIN}"
        self.sql(f"CREATE DATABASE {DATABASE}; {user}", database=None)
        self.sql((ROOT / "configs/auth/mysql.sql").read_text())

    def client(self, database):
        options = ["--no-defaults", f"--socket={self.directory}/socket", "--user=root", "--default-character-set=utf8mb4"]
        return [program("mariadb"), *options, "--skip-column-names", "--unbuffered", *filter(None, [database])]

    def sessions(self):
        """For each session of the broker's login, whether it runs a statement."""
        commands = self.sql(f"SELECT command FROM information_schema.processlist WHERE user = '{LOGIN}'")
        return [command == "Query" for command in commands.split()]

    def allow_changes(self):
        self.sql(f"GRANT INSERT, UPDATE, DELETE ON *.* TO {LOGIN}")

    @staticmethod
    def literal(text):
        return f"_utf8mb4 x'{text.encode().hex()}'"


class MySql(MariaDb):
    """MySQL 8, whose logins use caching_sha2_password. CORQTT_TEST_MYSQLD names its server."""

    def initialise(self):
        self.server = os.environ["CORQTT_TEST_MYSQLD"]
        self.run([self.server, *self.options(), "--initialize-insecure"])

    def command(self):
        return [*super().command(), "--mysqlx=OFF", "--performance-schema=OFF"]


class PgBouncer(Database):
    """In front of `postgres`, with `size` server connections, of which it opens `kept` by itself. `mode` is its pool_mode."""

    user = Postgres.user

    def __init__(self, postgres, mode, size, kept=0):
        self.postgres, self.mode, self.size, self.kept = postgres, mode, size, kept
        super().__init__()

    def initialise(self):
        (self.directory / "users").write_text(f'"{LOGIN}" "{PASSWORD}"\n')

    def command(self):
        (self.directory / "pgbouncer.ini").write_text(
            f"[databases]\n{DATABASE} = host={LOOPBACK} port={self.postgres.port}\n"
            f"[pgbouncer]\nlisten_addr = {LOOPBACK}\nlisten_port = {self.port}\nunix_socket_dir =\n"
            f"auth_type = scram-sha-256\nauth_file = users\npool_mode = {self.mode}\ndefault_pool_size = {self.size}\n"
            f"min_pool_size = {self.kept}\n"
        )
        return [program("pgbouncer"), "pgbouncer.ini"]

    def create_tables(self):
        """They are those of `postgres`."""

    def client(self, _database):
        login = f"host={LOOPBACK} port={self.port} dbname={DATABASE} user={LOGIN} password='{PASSWORD}'"
        return [program("psql", *self.postgres.folders), "-XqAt", login]
