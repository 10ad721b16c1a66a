# SPDX-License-Identifier: Apache-2.0
"""The databases of the sinks' tests."""

import base64
import contextlib
import http.client
import http.server
import json
import threading
from urllib.parse import parse_qs, urlencode, urlsplit

from harness import DEADLINE, unique
from harness.ports import free_ports
from harness.servers.databases import DATABASE, LOGIN, PASSWORD, Database, program
from harness.transport import LOOPBACK

TOKEN = "Xy-z_09=="


class Table:
    """A table in a schema of its own. The sink's user may insert into it, and create its table of progress."""

    def __init__(self, server, directory, columns=None):
        self.server, self.schema = server, unique("s")
        self.name = f"{self.schema}.readings"
        self.password_file = directory / "db.pass"
        self.password_file.write_text(f"{PASSWORD}\n")
        server.sql(f"CREATE SCHEMA {self.schema}; GRANT USAGE, CREATE ON SCHEMA {self.schema} TO {LOGIN}")
        if columns:
            self.create(f"CREATE TABLE {self.name} ({columns})")

    def create(self, statement):
        self.server.sql(f"{statement}; GRANT INSERT ON {self.name} TO {LOGIN}")

    def sink(self, columns=None, *, port=None, host=LOOPBACK, query="", postgresql=None, **keys):
        url = f"postgresql://{LOGIN}@{host}:{port or self.server.port}/{DATABASE}{query}"
        target = {"url": url, "password-file": str(self.password_file), "table": self.name, **(postgresql or {})}
        return {"name": "readings", "topics": ["plant/#"], "postgresql": target, "columns": columns, **keys}

    def rows(self, select="*", rest=""):
        query = f"SET TimeZone = UTC; SELECT json_agg(r) FROM (SELECT {select} FROM {self.name} {rest}) r"
        return json.loads(self.server.sql(query).strip() or "[]")

    def count(self):
        return int(self.server.sql(f"SELECT count(*) FROM {self.name}"))


class Influx(Database):
    """InfluxDB 1, which wants a login."""

    def __init__(self, body_bytes_max=1_000_000):
        self.body_bytes_max = body_bytes_max
        super().__init__()

    def initialise(self):
        (self.rpc_port,) = free_ports(1)

    def command(self):
        (self.directory / "influxdb.conf").write_text(
            f'reporting-enabled = false\nreporting-disabled = true\nbind-address = "{LOOPBACK}:{self.rpc_port}"\n'
            '[meta]\ndir = "meta"\n[data]\ndir = "data"\nwal-dir = "wal"\nquery-log-enabled = false\n'
            "[monitor]\nstore-enabled = false\n"
            f'[http]\nbind-address = "{LOOPBACK}:{self.port}"\nauth-enabled = true\nlog-enabled = false\n'
            f"max-body-size = {self.body_bytes_max}\n"
        )
        return [program("influxd"), "-config", "influxdb.conf"]

    def request(self, path, body):
        login = base64.b64encode(f"{LOGIN}:{PASSWORD}".encode()).decode()
        with contextlib.closing(http.client.HTTPConnection(LOOPBACK, self.port, timeout=DEADLINE)) as link:
            link.request("POST", path, body, {"Authorization": f"Basic {login}"})
            answer = link.getresponse()
            return answer.status, answer.read()

    def sql(self, text, database=DATABASE):
        """The points that a query selects. Without a database, creates the user."""
        text = text if database else f"CREATE USER {LOGIN} WITH PASSWORD '{PASSWORD}' WITH ALL PRIVILEGES"
        status, body = self.request("/query?" + urlencode({"db": database or "", "q": text, "epoch": "ns"}), None)
        assert status == 200, body
        series = json.loads(body)["results"][0].get("series", [])
        points = [zip(each["columns"], values, strict=True) for each in series for values in each["values"]]
        return [{name: value for name, value in point if value is not None} for point in points]

    def create_tables(self):
        self.sql(f"CREATE DATABASE {DATABASE}")


class Measurement:
    def __init__(self, server, directory):
        self.server, self.name = server, unique("m")
        self.password_file = directory / "influx.pass"
        self.password_file.write_text(PASSWORD)

    def sink(self, *, port=None, influxdb=None, more=None, **keys):
        login = influxdb or {"database": DATABASE, "username": LOGIN, "password-file": str(self.password_file)}
        target = {"url": f"http://{LOOPBACK}:{port or self.server.port}", "measurement": self.name, **login, **(more or {})}
        return {"name": "readings", "topics": ["plant/#"], "influxdb": target, **keys}

    def rows(self):
        return self.server.sql(f"SELECT * FROM {self.name}")

    def count(self):
        return len(self.rows())


class Version2(http.server.ThreadingHTTPServer):
    """Holds requests to the documents of `/api/v2/write`, and passes their bodies to InfluxDB 1.6, which lacks that route."""

    # a sink sends several requests at a time
    request_queue_size = 128

    def __init__(self, influx=None):
        super().__init__((LOOPBACK, 0), Version2Handler)
        self.influx, self.port = influx, self.server_address[1]
        # the status of a proxy that answers by itself
        self.obstacle = None
        # a function from the lines to a status, a message and headers, in place of InfluxDB
        self.answer = None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def sink(self, **keys):
        return {
            "name": "readings",
            "topics": ["plant/#"],
            "influxdb": {"url": f"http://{LOOPBACK}:{self.port}", "bucket": "b"},
            **keys,
        }

    def handle_error(self, *_):
        """A sink that has given up a request has closed its connection."""

    def close(self):
        self.shutdown()
        self.server_close()


class Version2Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        lines = self.rfile.read(int(self.headers["Content-Length"]))
        status, message, headers = (
            self.server.answer(lines) if self.server.answer else (*self.judge(urlsplit(self.path), lines), {})
        )
        if status is None:
            return
        body = json.dumps({"code": "invalid", "message": message}).encode() if isinstance(message, str) else message or b""
        self.send_response(status)
        for header in headers.items():
            self.send_header(*header)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def judge(self, url, lines):
        if self.server.obstacle:
            return self.server.obstacle, "out of order"
        if self.headers["Authorization"] != f"Token {TOKEN}":
            return 401, "unauthorized access"
        if (url.path, parse_qs(url.query)) != ("/api/v2/write", {"org": ["a & b"], "bucket": [DATABASE]}):
            return 404, "bucket not found"
        if not lines:
            return 400, "writing requires points"
        status, body = self.server.influx.request(f"/write?db={DATABASE}", lines)
        return {400: 422}.get(status, status), body and f"failure writing points to database: {json.loads(body)['error']}"

    def log_message(self, *_):
        pass
