# SPDX-License-Identifier: Apache-2.0
"""Real SQL servers on free loopback ports, each with the sample tables and a user who may only read them."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

from harness import DEADLINE, Deadline
from harness.broker import ROOT
from harness.transport import LOOPBACK

DATABASE, LOGIN = "mqtt", "corqtt"
# A URL or a DSN that is put together from texts would break on it.
PASSWORD = "db@pass:word/4711?#"
START_TRIES = 3


def program(name, *folders):
    found = shutil.which(name, path=os.pathsep.join([*map(str, folders), os.environ["PATH"], "/usr/sbin"]))
    assert found, f"{name} is not installed; scripts/test.sh auth installs it"
    return found


class Database:
    """Up when the constructor returns. Its data outlives `kill`."""

    # Whom the server runs as; None is the user of the tests.
    user = None

    def __init__(self):
        # not in TMPDIR, which another user may be unable to enter, and which may be too long for a socket's path
        self.directory = Path(tempfile.mkdtemp(prefix="corqtt-sql-", dir="/tmp"))
        self.process = None
        try:
            if self.user:
                shutil.chown(self.directory, user=self.user)
            self.initialise()
            self._start_on_a_free_port()
            self.create_tables()
        except BaseException:
            self.close()
            raise

    def _start_on_a_free_port(self):
        for tries_left in reversed(range(START_TRIES)):
            with socket.create_server((LOOPBACK, 0)) as free:
                self.port = free.getsockname()[1]
            try:
                return self.start()
            except ChildProcessError:
                if not tries_left:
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

    def initialise(self):
        self.folders = sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)
        options = ["-U", "postgres", "--auth-local=trust", "--auth-host=scram-sha-256", "-E", "UTF8", "--locale=C", "-N"]
        self.run([program("initdb", *self.folders), "-D", "data", *options], user=self.user)

    def command(self):
        options = ["-h", LOOPBACK, "-p", str(self.port), "-k", self.directory, "-F", "-c", "shared_buffers=16MB"]
        return [program("postgres", *self.folders), "-D", "data", *options]

    def create_tables(self):
        self.sql(f"CREATE DATABASE {DATABASE}; CREATE USER {LOGIN} PASSWORD '{PASSWORD}'", database=None)
        self.sql((ROOT / "configs/auth/postgresql.sql").read_text() + f"GRANT pg_read_all_data TO {LOGIN}")

    def sql(self, text, database=DATABASE):
        options = ["-X", "-v", "ON_ERROR_STOP=1", "-h", self.directory, "-p", str(self.port), "-U", "postgres"]
        command = [program("psql", *self.folders), *options, database or "postgres"]
        return self.run(command, input=text, env={**os.environ, "PGCLIENTENCODING": "UTF8"})

    def kill(self):
        """As a crash: SIGKILL would leave the server's children behind."""
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait()

    @staticmethod
    def literal(text):
        return f"convert_from('\\x{text.encode().hex()}', 'UTF8')"


class MariaDb(Database):
    def options(self):
        small = ["--innodb-buffer-pool-size=16M", "--innodb-log-file-size=8M", "--skip-log-bin", "--skip-name-resolve"]
        as_root = ["--user=root"] if os.geteuid() == 0 else []
        return ["--no-defaults", f"--datadir={self.directory}/data", f"--tmpdir={self.directory}", *as_root, *small]

    def initialise(self):
        self.server = program("mariadbd")
        self.run([program("mariadb-install-db"), *self.options(), "--auth-root-authentication-method=normal", "--skip-test-db"])

    def command(self):
        network = [f"--bind-address={LOOPBACK}", f"--port={self.port}", f"--socket={self.directory}/socket"]
        return [self.server, *self.options(), *network]

    def create_tables(self):
        user = f"CREATE USER {LOGIN} IDENTIFIED BY '{PASSWORD}'; GRANT SELECT ON *.* TO {LOGIN}"
        self.sql(f"CREATE DATABASE {DATABASE}; {user}", database=None)
        self.sql((ROOT / "configs/auth/mysql.sql").read_text())

    def sql(self, text, database=DATABASE):
        options = ["--no-defaults", f"--socket={self.directory}/socket", "--user=root", "--default-character-set=utf8mb4"]
        return self.run([program("mariadb"), *options, *filter(None, [database])], input=text)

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
