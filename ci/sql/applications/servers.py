"""Servers and tools that run unchanged on our server: PgBouncer, postgres_exporter, dbt, MediaWiki and Gitea.

`run_servers` installs them. Arguments select tests. With `SQL_REFERENCE=1` they run on PostgreSQL, to check the tests themselves.
"""

import base64
import contextlib
import json
import os
import shutil
import socket
import subprocess
import tempfile
import unittest
import urllib.request
from pathlib import Path
from typing import Any

import psycopg

from judge.polling import wait_for
from judge.ports import LOOPBACK, reserve_ports
from judge.sql import Postgres, SqlServer, outcome

# Some of these programs refuse to run as root.
ACCOUNT = "daemon" if os.geteuid() == 0 else None
MEDIAWIKI = Path("/usr/share/mediawiki")
DBT_FILES = {
    "dbt_project.yml": "name: shop\nprofile: shop\nmodels: {+persist_docs: {relation: true, columns: true}}\n",
    "seeds/orders.csv": "id,customer,total\n1,ann,10\n2,bob,5\n3,ann,1\n",
    "models/staged.sql": "select * from {{ ref('orders') }}",
    "models/totals.sql": """{{ config(materialized='table', indexes=[{'columns': ['customer']}], grants={'select': ['app']}) }}
        select customer, sum(total) as total from {{ ref('staged') }} group by 1""",
    "models/merged.sql": """{{ config(materialized='incremental', unique_key='id', incremental_strategy='merge') }}
        select * from {{ ref('staged') }}""",
    "models/stored.sql": "{{ config(materialized='materialized_view') }} select count(*) from {{ ref('merged') }}",
    "models/schema.yml": "models: [{name: totals, description: Sums, columns: [{name: customer, tests: [unique, not_null]}]}]\n",
    "snapshots/history.sql": """{% snapshot history %}
        {{ config(target_schema='history', unique_key='id', strategy='check', check_cols='all') }} select * from {{ ref('orders') }}
        {% endsnapshot %}""",
}


class Servers(unittest.TestCase):
    def setUp(self) -> None:
        self.server = self.enterContext(Postgres() if "SQL_REFERENCE" in os.environ else SqlServer())
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        if ACCOUNT:
            shutil.chown(self.folder, ACCOUNT)
        self.port = reserve_ports()
        with self.server.connect() as admin:
            admin.execute("CREATE USER app PASSWORD 'secret'")
            admin.execute("CREATE DATABASE app OWNER app")
        self.admin = self.enterContext(contextlib.closing(self.server.connect(dbname="app")))

    def run_program(self, *command: str | Path, stdin: str = "", user: str | None = None) -> str:
        env = dict(os.environ, HOME=str(self.folder), USER=user or "root")
        result = subprocess.run(command, cwd=self.folder, input=stdin, env=env, user=user, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, 0, f"{command}\n{result.stdout[-3000:]}{result.stderr[-3000:]}")
        return result.stdout

    def start(self, *command: str | Path, **variables: str) -> Path:
        """Starts a program that listens on `self.port`, and returns the path of its log."""
        log = self.folder / "log.txt"
        env = dict(os.environ, HOME=str(self.folder), USER=ACCOUNT or os.environ.get("USER", ""), **variables)
        output = self.enterContext(log.open("w"))
        process = self.enterContext(subprocess.Popen(command, cwd=self.folder, env=env, user=ACCOUNT, stdout=output, stderr=output))
        self.addCleanup(process.kill)

        def connect() -> socket.socket:
            self.assertIsNone(process.poll(), log.read_text()[-3000:])
            return socket.create_connection((LOOPBACK, self.port))

        wait_for(str(command[0]), connect).close()
        return log

    def request(self, path: str, body: object = None, login: str = "") -> str:
        headers = {"Content-Type": "application/json", "Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
        data = None if body is None else json.dumps(body).encode()
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(urllib.request.Request(f"http://{LOOPBACK}:{self.port}{path}", data, headers)) as response:
            return response.read().decode()

    def test_pgbouncer(self) -> None:
        self.admin.execute("""CREATE USER pooler PASSWORD 'pool';
            CREATE FUNCTION lookup(wanted text, OUT usename name, OUT passwd text) LANGUAGE sql SECURITY DEFINER
                AS 'SELECT usename, passwd FROM pg_catalog.pg_shadow WHERE usename = wanted';
            REVOKE ALL ON FUNCTION lookup FROM PUBLIC; GRANT EXECUTE ON FUNCTION lookup TO pooler""")
        (self.folder / "users.txt").write_text('"pooler" "pool"\n')
        (self.folder / "pgbouncer.ini").write_text(
            f"[databases]\napp = host={LOOPBACK} port={self.server.port}\n"
            f"[pgbouncer]\nlisten_addr = {LOOPBACK}\nlisten_port = {self.port}\n"
            "unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users.txt\nauth_user = pooler\n"
            "auth_query = SELECT * FROM lookup($1)\npool_mode = transaction\n"
        )
        self.start("/usr/sbin/pgbouncer", "pgbouncer.ini")
        address = f"host={LOOPBACK} port={self.port} dbname=app user=app"
        with psycopg.connect(address, password="secret", client_encoding="latin1") as session:
            self.assertEqual(outcome(session, "SELECT current_user, 'é'"), [("app", "é")])
        with self.assertRaisesRegex(psycopg.OperationalError, "authentication failed"):
            psycopg.connect(address, password="wrong")

    def test_postgres_exporter(self) -> None:
        source = f"{self.server.dsn('app')}?sslmode=disable"
        log = self.start("prometheus-postgres-exporter", f"--web.listen-address={LOOPBACK}:{self.port}", DATA_SOURCE_NAME=source)
        metrics = dict(line.rsplit(" ", 1) for line in self.request("/metrics").splitlines() if not line.startswith("#"))
        self.assertNotRegex(log.read_text(), "level=error|Error running query")
        self.assertEqual((metrics["pg_up"], metrics["pg_exporter_last_scrape_error"]), ("1", "0"))
        self.assertTrue(any(name.startswith("pg_stat_bgwriter_buffers_alloc") for name in metrics))
        for prefix in ["pg_stat_database_xact_commit", "pg_stat_database_numbackends", "pg_stat_activity_count", "pg_settings_max_conn"]:
            self.assertGreater(sum(float(value) for name, value in metrics.items() if name.startswith(prefix)), 0, prefix)

    def test_dbt(self) -> None:
        target = {"type": "postgres", "host": LOOPBACK, "port": self.server.port, "user": "app", "password": "secret"}
        profile = {"shop": {"target": "own", "outputs": {"own": {**target, "dbname": "app", "schema": "shop", "threads": 2}}}}
        for name, text in {**DBT_FILES, "profiles.yml": json.dumps(profile)}.items():
            (self.folder / name).parent.mkdir(exist_ok=True)
            (self.folder / name).write_text(text)
        dbt = ["dbt", "--no-send-anonymous-usage-stats", "--no-version-check"]
        self.run_program(*dbt, "build")
        (self.folder / "seeds/orders.csv").write_text("id,customer,total\n1,ann,20\n2,bob,5\n4,cy,2\n")
        self.run_program(*dbt, "build")
        self.run_program(*dbt, "docs", "generate")
        self.assertEqual(outcome(self.admin, "SELECT * FROM shop.totals ORDER BY 1"), [("ann", 20), ("bob", 5), ("cy", 2)])
        self.assertEqual(outcome(self.admin, "SELECT (TABLE shop.stored), count(*) FROM history.history"), [(4, 5)])
        catalog = json.loads((self.folder / "target/catalog.json").read_text())
        self.assertEqual(catalog["nodes"]["model.shop.totals"]["metadata"]["comment"], "Sums")

    def test_mediawiki(self) -> None:
        def maintain(script: str, *arguments: str, stdin: str = "") -> str:
            configuration = [] if script == "install" else [f"--conf={self.folder}/LocalSettings.php"]
            return self.run_program("php", f"{MEDIAWIKI}/maintenance/{script}.php", *configuration, *arguments, stdin=stdin)

        database = ["--dbtype=postgres", f"--dbserver={LOOPBACK}", f"--dbport={self.server.port}", "--dbname=app", "--dbuser=app"]
        maintain("install", *database, "--dbpass=secret", f"--confpath={self.folder}", "--pass=a-long-password", "Wiki", "Admin")
        maintain("update", "--quick")
        for text in ["A [[wheel]] turns. [[Category:Parts]]", "A [[wheel]] spins quickly. [[Category:Parts]]"]:
            maintain("edit", "--user=Admin", "Axle", stdin=text)
        maintain("moveBatch", "--u=Admin", stdin="Axle|Shaft\n")
        maintain("runJobs")
        self.assertIn("spins quickly", maintain("getText", "Shaft"))
        self.assertIn("<title>Shaft</title>", maintain("dumpBackup", "--full", "--quiet"))
        search = "echo MediaWiki\\MediaWikiServices::getInstance()->newSearchEngine()->searchText('spinning')->next()->getTitle();"
        self.assertIn("Shaft", maintain("eval", stdin=search))

    def test_gitea(self) -> None:
        # The account may be unable to enter the folder in which the program was installed.
        gitea = shutil.copy(shutil.which("gitea") or "gitea", self.folder)
        configuration = self.folder / "app.ini"
        configuration.write_text(
            f"WORK_PATH = {self.folder}\n[server]\nHTTP_ADDR = {LOOPBACK}\nHTTP_PORT = {self.port}\n"
            "DISABLE_SSH = true\nOFFLINE_MODE = true\n"
            f"[database]\nDB_TYPE = postgres\nHOST = {LOOPBACK}:{self.server.port}\nNAME = app\nUSER = app\nPASSWD = secret\n"
            "[security]\nINSTALL_LOCK = true\n[indexer]\nISSUE_INDEXER_TYPE = db\n[cron.update_checker]\nENABLED = false\n"
        )
        if ACCOUNT:
            shutil.chown(configuration, ACCOUNT)
        command = [gitea, "--config", str(configuration)]
        self.run_program(*command, "migrate", user=ACCOUNT)
        account = ["--username=ann", "--password=a-long-password", "--email=ann@example.com", "--admin", "--must-change-password=false"]
        self.run_program(*command, "admin", "user", "create", *account, user=ACCOUNT)
        log = self.start(*command, "web")

        def call(path: str, body: object = None) -> Any:
            return json.loads(self.request(f"/api/v1{path}", body, "ann:a-long-password"))

        call("/user/repos", {"name": "wheel"})
        label = call("/repos/ann/wheel/labels", {"name": "bug", "color": "#ff0000"})
        for title in ["The axle squeaks", "Paint it"]:
            call("/repos/ann/wheel/issues", {"title": title, "labels": [label["id"]], "assignees": ["ann"]})
        call("/repos/ann/wheel/issues/1/comments", {"body": "Oil it"})
        self.assertEqual([issue["comments"] for issue in call("/repos/issues/search?q=AXLE&labels=bug")], [1])
        self.assertEqual(sum(day["contributions"] for day in call("/users/ann/heatmap")), 4)
        self.assertNotIn("pq:", log.read_text())
        self.run_program(*command, "doctor", "check", "--run=check-db-consistency", user=ACCOUNT)


if __name__ == "__main__":
    unittest.main()
