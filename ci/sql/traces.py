"""SQL statements in the slow log and in OpenTelemetry traces."""

import http.server
import json
import threading
import unittest
import urllib.request
from typing import Any, ClassVar

import psycopg

from judge.polling import wait_for
from judge.sql import Connection, SqlServer
from judge.suite import run_classes

TRACE, CALLER = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
PARENT = f"00-{TRACE}-{CALLER}-01"
Json = dict[str, Any]


def request(server: SqlServer, path: str, body: Json | None = None, **headers: str) -> list[Json]:
    data = json.dumps(body).encode() if body else None
    url = f"http://127.0.0.1:{server.http_port}{path}"
    with urllib.request.urlopen(urllib.request.Request(url, data, {"Content-Type": "application/json", **headers})) as response:
        reply = json.load(response)
    return list(reply["results"] if body else reply)


class SlowLog(unittest.TestCase):
    server: ClassVar[SqlServer]

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(SqlServer("--set", "slowlog-log-slower-than=0", "--set", "slowlog-max-len=1000"))

    def statements(self) -> dict[str, Json]:
        """The entries by their text."""
        entries = request(self.server, "/v1/slowlog?limit=1000")
        return {entry["words"][2]: entry for entry in entries if entry["words"][0] == "SQL"}

    def wait_until_logged(self, connection: Connection, name: str) -> None:
        """Reports keep their order, so the earlier statements have then been logged or left out."""
        sql = f"SELECT pg_sleep(0.01) AS {name}"
        wait_for(name, lambda: connection.execute(sql) and f"SELECT pg_sleep($1) AS {name}" in self.statements())

    def test_entries_have_their_origin_and_no_constants(self) -> None:
        with self.server.connect(application_name="billing") as connection, self.server.engine.client() as engine:
            self.wait_until_logged(connection, "first")
            connection.execute("SELECT 'secret', 4711 /* secret */; SELECT E'secret' AS second")
            connection.execute("SELECT %s::text AS bound", ["secret"])
            connection.execute(f"SELECT length('{'secret' * 10_000}')")
            with self.assertRaises(psycopg.errors.InvalidTextRepresentation):
                connection.execute("SELECT 'secret'::text::int")
            request(self.server, "/v1/sql", {"query": "SELECT 'secret' AS over_http"})
            self.wait_until_logged(connection, "last")

            entries = self.statements()
            texts = ["$1, $2", "$1 AS second", "$1::text AS bound", "length($1", "$1::text::int", "$1 AS over_http"]
            self.assertLessEqual({f"SELECT {text}" for text in texts}, set(entries))
            self.assertNotIn("secret", json.dumps(entries))
            entry = entries["SELECT pg_sleep($1) AS last"]
            [(port,)] = connection.execute("SELECT client_port FROM pg_stat_activity WHERE pid = pg_backend_pid()")
            self.assertEqual((entry["words"][1], entry["name"], entry["address"]), ("postgres", "billing", f"127.0.0.1:{port}"))
            self.assertGreaterEqual(entry["took_us"], 10_000)
            self.assertIn("SELECT $1::text AS bound", str(engine.call("SLOWLOG", "GET", "-1")))

    def test_the_threshold_can_change(self) -> None:
        with self.server.connect() as connection, self.server.engine.client() as engine:
            self.wait_until_logged(connection, "before")
            for threshold, name in (("-1", "off"), ("3600000000", "quick")):
                engine.call("CONFIG", "SET", "slowlog-log-slower-than", threshold)
                self.wait_until_polled()
                connection.execute(f"SELECT 1 AS {name}")
                engine.call("CONFIG", "SET", "slowlog-log-slower-than", "0")
                self.wait_until_logged(connection, f"after_{name}")
                self.assertNotIn(f"SELECT $1 AS {name}", self.statements())

    def wait_until_polled(self) -> None:
        """Each second the SQL process makes up to four requests, of which one reads the settings."""
        with self.server.engine.client() as engine:

            def requests() -> int:
                return int(str(engine.call("INFO", "commandstats")).partition("cmdstat_gateway|sql:calls=")[2].partition(",")[0])

            before = requests()
            wait_for("the SQL process to poll", lambda: requests() >= before + 8)


class Collector(http.server.BaseHTTPRequestHandler):
    spans: ClassVar[list[Json]] = []

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        for resource in body["resourceSpans"]:
            for span in resource["scopeSpans"][0]["spans"]:
                attributes = {own["key"]: next(iter(own["value"].values())) for own in span.get("attributes", [])}
                self.spans.append(span | attributes)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class Traces(unittest.TestCase):
    def spans(self) -> dict[str, Json]:
        return {span["db.query.text"]: span for span in Collector.spans if "db.query.text" in span}

    def test_statements_join_their_callers_trace_or_are_sampled(self) -> None:
        collector = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Collector))
        threading.Thread(target=collector.serve_forever, daemon=True).start()
        self.addCleanup(collector.shutdown)
        server = self.enterContext(SqlServer("--otlp-endpoint", f"http://127.0.0.1:{collector.server_port}"))
        connection = self.enterContext(server.connect(application_name="billing"))
        comment = f"/*action='pay',traceparent='{PARENT}'*/"

        def wait_until_exported(name: str, suffix: str) -> None:
            wait_for(name, lambda: connection.execute(f"SELECT 1 AS {name} {suffix}") and f"SELECT $1 AS {name}" in self.spans())

        wait_until_exported("first", comment)
        connection.execute(f"select 'secret' AS simple; {comment}")
        connection.execute(f"{comment} SELECT %s::text AS bound", ["secret"])
        with self.assertRaises(psycopg.errors.DivisionByZero):
            connection.execute(f"SELECT 1 / 0 {comment}")
        request(server, "/v1/sql", {"query": "SELECT 1 AS over_http"}, traceparent=PARENT)
        connection.execute("SELECT 1 AS plain")
        connection.execute(f"SELECT 1 AS unsampled {comment.replace('-01', '-00')}")
        connection.execute(f"SELECT 1 AS invalid {comment.replace('0af7', 'none')}")
        wait_until_exported("last", comment)

        spans = self.spans()
        joined = ["$1 AS first", "$1::text AS bound", "$1 / $2", "$1 AS over_http", "$1 AS last"]
        self.assertEqual(set(spans), {"select $1 AS simple", *(f"SELECT {text}" for text in joined)})
        self.assertEqual({(span["traceId"], span["parentSpanId"]) for span in spans.values()}, {(TRACE, CALLER)})
        self.assertNotIn("secret", json.dumps(Collector.spans))
        expected = {"name": "SELECT postgres", "db.operation.name": "SELECT", "db.namespace": "postgres", "db.system.name": "corewheel"}
        expected |= {"client.address": "127.0.0.1", "corewheel.application_name": "billing"}
        self.assertEqual({key: spans["select $1 AS simple"][key] for key in expected}, expected)
        failed = spans["SELECT $1 / $2"]
        self.assertEqual((failed["status"]["code"], failed["db.response.status_code"], failed["error.type"]), (2, "22012", "22012"))

        with server.engine.client() as engine:
            engine.call("CONFIG", "SET", "trace-sample", "1")
        wait_until_exported("sampled", "")
        self.assertEqual(self.spans()["SELECT $1 AS sampled"]["parentSpanId"], "")


if __name__ == "__main__":
    run_classes()
