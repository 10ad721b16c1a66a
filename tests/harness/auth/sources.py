# SPDX-License-Identifier: Apache-2.0
"""Every source of users and rules behind one interface, so that one suite of cases runs against all of them.

`put` replaces a user, and `delete` removes one. `settings` is the source's file, and `server` can be killed and started.
`through` gives the keys that reach the server at another port.
"""

import hashlib
import hmac
import json
import subprocess

import pytest
import yaml

from harness import DEADLINE, unique
from harness.broker import ROOT, binary
from harness.servers import databases
from harness.servers.redis import Redis
from harness.servers.service import Service
from harness.transport import LOOPBACK

DENY, READ, WRITE, BOTH = range(4)
PEPPER = "0123"


def sample(name):
    return yaml.safe_load((ROOT / "configs/auth" / f"{name}.yml").read_text())


def peppered(password):
    """The stored value for `password-hash: 7`."""
    return hmac.new(PEPPER.encode(), password.encode(), hashlib.sha256).hexdigest()


class Source:
    server = None
    # Whether the broker can learn that a connected user was removed.
    knows_users = True

    def set_rules(self, user, rules):
        """Leaves the stored hash as it is."""
        self.put(*user, rules)

    def close(self):
        if self.server is not None:
            self.server.close()


class RedisSource(Source):
    kind = "redis"

    def __init__(self, _directory):
        self.server = Redis()
        self.settings = {**sample("redis"), "password-hash": 7, "hash-key": PEPPER}
        self.settings["redis-options"]["addr"] = self.server.address

    def put(self, name, password, rules, allow=True):
        self.server.command("HSET", "comqtt:auth", name, json.dumps({"password": peppered(password), "allow": allow}))
        replace = "redis.call('DEL', KEYS[1]) if #ARGV > 0 then redis.call('HSET', KEYS[1], unpack(ARGV)) end"
        self.server.command("EVAL", replace, "1", f"comqtt:acl:{name}", *(str(part) for rule in rules.items() for part in rule))

    def delete(self, name):
        self.server.command("HDEL", "comqtt:auth", name)

    def through(self, port):
        return {"redis-options": {**self.settings["redis-options"], "addr": f"{LOOPBACK}:{port}"}}


class SqlSource(Source):
    def __init__(self, _directory):
        self.server = self.database()
        self.settings = sample(self.kind)
        self.settings["dsn"].update({"port": self.server.port, "login-password": databases.PASSWORD})
        self.settings["auth"].update({"password-hash": 7, "hash-key": PEPPER})

    def put(self, name, password, rules, allow=True):
        text = self.server.literal
        statements = [
            *(f"DELETE FROM {table} WHERE username = {text(name)}" for table in ("auth", "acl")),
            f"INSERT INTO auth (username, password, allow) VALUES ({text(name)}, '{peppered(password)}', {allow:d})",
            *(f"INSERT INTO acl (username, topic, access) VALUES ({text(name)}, {text(f)}, {n})" for f, n in rules.items()),
        ]
        self.server.sql(";".join(["BEGIN", *statements, "COMMIT"]))

    def delete(self, name):
        self.server.sql(f"DELETE FROM auth WHERE username = {self.server.literal(name)}")

    def through(self, port, **more):
        return {"dsn": {**self.settings["dsn"], "port": port, **more}}

    def own_tables(self, key, rules_key=None, topic="varchar(40)"):
        """Makes tables with these column types and plain passwords. Returns their names, and the keys that select them."""
        users, rules = unique("users"), unique("rules")
        self.server.sql(f"""
            CREATE TABLE {users} (username {key}, password varchar(40), allow integer DEFAULT 1);
            CREATE TABLE {rules} (username {rules_key or key}, topic {topic}, access varchar(9));
        """)
        return users, rules, {"auth": {"table": users, "password-hash": 0}, "acl": {"table": rules}}


class PostgresSource(SqlSource):
    kind, database = "postgresql", databases.Postgres


class MariaDbSource(SqlSource):
    kind, database = "mysql", databases.MariaDb


class MySqlSource(SqlSource):
    kind, database = "mysql", databases.MySql


class HttpSource(Source):
    kind, knows_users = "http", False

    def __init__(self, _directory):
        self.server = Service()
        self.settings = {**sample("http"), "auth-url": self.server.url("/auth"), "acl-url": self.server.url("/acl")}

    def put(self, name, password, rules, allow=True):
        self.server.passwords[name] = password if allow else None
        self.server.rules[name] = rules

    def delete(self, name):
        del self.server.passwords[name]

    def through(self, port):
        return {f"{path}-url": f"http://{LOOPBACK}:{port}/{path}" for path in ("auth", "acl")}


class UsersFile(Source):
    kind = "file"

    def __init__(self, _directory=None):
        self.settings = {"password-hash": 7, "hash-key": PEPPER, "users": {}}

    def put(self, name, password, rules, allow=True):
        self.settings["users"][name] = {"password": peppered(password), "allow": allow, "acl": dict(rules)}

    def delete(self, name):
        del self.settings["users"][name]


class MosquittoFiles(Source):
    """The password file is written by the real mosquitto_passwd."""

    kind = "file"

    def __init__(self, directory):
        self.passwords, self.acl, self._rules = directory / "passwd", directory / "acl", {}
        self.passwords.touch(0o600)
        self.acl.touch()
        self.settings = {"mosquitto-passwords": str(self.passwords), "mosquitto-acl": str(self.acl)}

    def put(self, name, password, rules, allow=True):
        subprocess.run(["mosquitto_passwd", "-b", self.passwords, name, password], check=True, capture_output=True)
        if not allow:
            self.delete(name)
        self.set_rules((name, password), rules)

    def set_rules(self, user, rules):
        name, _ = user
        words = ("deny", "read", "write", "readwrite")
        self._rules[name] = "".join(f"topic {words[access]} {topic}\n" for topic, access in rules.items())
        self.acl.write_text("".join(f"user {user}\n{lines}\n" for user, lines in self._rules.items()))

    def delete(self, name):
        subprocess.run(["mosquitto_passwd", "-D", self.passwords, name], check=True, capture_output=True)


SOURCES = {
    "redis": RedisSource,
    "postgresql": PostgresSource,
    "mariadb": MariaDbSource,
    "mysql": MySqlSource,
    "http": HttpSource,
    "users": UsersFile,
    "mosquitto": MosquittoFiles,
}


def each(*names):
    """Test parameters for these sources, or for all."""
    return [pytest.param(name, marks=[pytest.mark.mysql8] if name == "mysql" else []) for name in names or SOURCES]


class Settings(Source):
    """A source that is nothing but the keys of its file."""

    def __init__(self, kind, settings):
        self.kind, self.settings = kind, settings


def passwd(*arguments, password=""):
    command = [binary(), "passwd", *arguments]
    return subprocess.run(command, check=False, input=password, capture_output=True, text=True, timeout=DEADLINE)


def settings_with(directory, **files):
    """`files` has the datasource and the settings of each source."""
    for name, (_, settings) in files.items():
        (directory / f"{name}.yml").write_text(yaml.safe_dump(settings))
    blocks = [{"name": name, "datasource": kind, "conf-path": str(directory / f"{name}.yml")} for name, (kind, _) in files.items()]
    return {"auth": {"sources": blocks}}
