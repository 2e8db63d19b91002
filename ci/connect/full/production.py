"""The timeouts, roles, URLs, password rotation and pooler of a production PostgreSQL."""

import os
import signal
import subprocess
from pathlib import Path
from urllib.parse import quote

import psycopg

from connect._sink import Sink, connect, keys, rows
from judge.connectors import Mirror, Source, call, certificates, corewheel, new_source
from judge.polling import wait_for
from judge.ports import reserve_ports
from judge.suite import run_functions, with_fixture


def data_directory(source: Source) -> Path:
    return Path(source.sql("SHOW data_directory")[0][0])


def strict_timeouts_and_a_read_only_role(source: Source) -> None:
    source.sql("CREATE TABLE e (id int PRIMARY KEY, n int) PARTITION BY RANGE (id); CREATE TABLE e0 PARTITION OF e DEFAULT")
    source.sql("INSERT INTO e SELECT generate_series(1, 5000); CREATE USER app REPLICATION CONNECTION LIMIT 5; GRANT SELECT ON e TO app")
    source.sql("CREATE PUBLICATION corewheel_m FOR TABLE e WITH (publish_via_partition_root)")
    timeouts = source.sql("SELECT name FROM pg_settings WHERE name ~ '^(statement|lock|transaction|idle_.*session|wal_sender)_timeout$'")
    assert len(timeouts) >= 5
    for (name,) in timeouts:
        source.sql(f"ALTER ROLE app SET {name} = '1s'")
    source.sql("ALTER ROLE app SET default_transaction_read_only = on; ALTER ROLE app SET default_transaction_isolation = serializable")
    source.sql("ALTER ROLE app SET search_path = ''")
    url = source.dsn().replace("postgres@", "app@")
    with corewheel() as server, source.connect() as batch:
        batch.execute("BEGIN; INSERT INTO t VALUES (1)")
        with Mirror(url, server, "public.e=e:", checkpoint_ms=2000) as mirror:
            has_outlasted = "SELECT 1 FROM pg_stat_activity WHERE query LIKE 'CREATE_REPL%' AND now() - query_start > '2s'"
            wait_for("a long wait for the slot", lambda: source.sql(has_outlasted))
            batch.execute("COMMIT")
            mirror.wait_log()
            source.sql("CREATE TABLE e1 (LIKE e); INSERT INTO e1 VALUES (-1, 1)")
            source.sql("ALTER TABLE e ATTACH PARTITION e1 FOR VALUES FROM (-9) TO (0)")
            mirror.wait_equal(source, server, table="e", prefix="e:")
            mirror.wait_log("copied 1 rows")
            assert "retrying" not in mirror.log()


def libpq_options(source: Source) -> None:
    def works(url: str) -> None:
        connect("sink", url, server, "--prefix=k:", "--name=s", "--once")

    def fails(url: str, cause: str) -> None:
        log = connect("sink", url, server, "--prefix=k:", "--name=s", "--once", "--retry-for=0", status=1)
        assert cause in log, log

    folder = certificates(source)
    source.sql("CREATE USER app SUPERUSER PASSWORD 'p:w'; CREATE SCHEMA other")
    (folder / "pg_hba.conf").write_text("local all all scram-sha-256\nhost all app all scram-sha-256\nhost all postgres all trust\n")
    source.sql("SELECT pg_reload_conf()")
    address = f"127.0.0.1:{source.port}"
    app = f"postgres://app:p%3Aw@{address}/postgres"
    with corewheel() as server:
        works(f"{app}?sslmode=prefer&connect_timeout=30&keepalives_idle=5&keepalives_count=2&gssencmode=disable")
        fails(f"{app}?sslmode=prefer&channel_binding=require", "channel_binding=require")
        source.sql("ALTER SYSTEM SET ssl = on")
        source.process.args = [*map(str, source.process.args), f"--unix_socket_directories={folder}"]  # type: ignore[arg-type]
        source.restart(signal.SIGINT)
        works(f"{app}?sslmode=prefer&channel_binding=require&require_auth=scram-sha-256")
        works(f"{app}?sslmode=require&ssl_max_protocol_version=TLSv1.2&sslsni=0")
        works(f"{app}?sslmode=allow")
        works(f"postgres://app:p%3Aw@{quote(str(folder), safe='')}:{source.port}/postgres")
        works(f"postgres://?host={folder}&port={source.port}&user=app&password=p:w&dbname=postgres")
        works(f"postgres://postgres@127.0.0.1:{reserve_ports()},{address}/postgres?target_session_attrs=read-write")
        works(f"postgres://postgres@{address}/postgres?target_session_attrs=prefer-standby&load_balance_hosts=random")
        if source.major_version() >= 17:
            works(f"{app}?sslmode=require&sslnegotiation=direct")
        fails(f"{app}?target_session_attrs=standby", "not a standby")
        fails(f"{source.dsn()}?require_auth=!none", "require_auth")
        fails(f"{source.dsn()}?sslmode=require&channel_binding=require", "channel_binding=require")
        fails(f"postgres://app@db.invalid:{source.port}/postgres?hostaddr=127.0.0.1&sslrootcert={folder}/ca.crt", "not valid for name")
        (folder / "pgpass").write_text(f"127.0.0.1:1:*:app:wrong\n*:{source.port}:postgres:app:p\\:w\n")
        fails(f"postgres://app@{address}/postgres?passfile={folder}/pgpass", "others can access")
        (folder / "pgpass").chmod(0o600)
        works(f"postgres://app@{address}/postgres?passfile={folder}/pgpass")
        works(f"{app}?options={quote('-c search_path=other')}")
        assert source.sql("SELECT count(*) FROM other.corewheel_keys") == [(0,)]
        with Mirror(f"{app}?application_name=Shop&sslmode=require&channel_binding=require", server) as mirror:
            mirror.wait_log()
            assert source.sql("SELECT application_name FROM pg_stat_replication") == [("Shop",)]


def passwords_are_rotated_without_a_restart(source: Source) -> None:
    folder = data_directory(source)
    source.sql("CREATE USER app SUPERUSER PASSWORD 'old'")
    (folder / "pg_hba.conf").write_text("host all app all scram-sha-256\nhost all postgres all trust\n")
    source.sql("SELECT pg_reload_conf()")
    files = {"postgres_password_file": folder / "one", "password_file": folder / "two"}
    for path in files.values():
        path.write_text("old\n")
    with corewheel() as server:
        call(server, "ACL", "SETUSER", "app", "on", ">old", "~*", "+@all")
        with Mirror(source.dsn().replace("postgres@", "app@"), server, user="app", **files) as mirror:
            mirror.wait_log()
            source.sql("ALTER USER app PASSWORD 'new'")
            source.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'")
            mirror.wait_log("password authentication failed")
            (folder / "one").write_text("new\n")
            mirror.wait_log(count=2)
            call(server, "ACL", "SETUSER", "app", "resetpass", ">new")
            call(server, "CLIENT", "KILL", "USER", "app")
            mirror.wait_log("WRONGPASS")
            (folder / "two").write_text("new\n")
            source.fill(3)
            mirror.wait_equal(source, server)


def a_sink_works_through_pgbouncer(source: Source) -> None:
    folder, port = data_directory(source), reserve_ports()
    source.sql("CREATE USER app PASSWORD 'pw'; GRANT CREATE ON SCHEMA public TO app; ALTER ROLE app SET synchronous_commit = off")
    source.sql("ALTER ROLE app SET statement_timeout = '1s'")
    (folder / "users.txt").write_text('"app" "pw"\n')
    # With one server connection, any session state of the sink would reach the other client.
    (folder / "pgbouncer.ini").write_text(
        f"[databases]\npostgres = host=127.0.0.1 port={source.port}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n"
        f"unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = {folder}/users.txt\npool_mode = transaction\ndefault_pool_size = 1\n"
    )
    url = f"postgres://app:pw@127.0.0.1:{port}/postgres"
    user = "postgres" if os.geteuid() == 0 else None
    with corewheel() as server, subprocess.Popen(["/usr/sbin/pgbouncer", "-q", folder / "pgbouncer.ini"], user=user) as pooler:
        try:
            call(server, "MSET", "k:1", "a", "k:2", "b")
            sink = Sink(source, server)
            sink.command[sink.command.index(source.dsn())] = url
            with sink:
                sink.wait_equal(server)
                with source.connect() as migration:
                    migration.execute("BEGIN; LOCK TABLE corewheel_keys")
                    call(server, "DEL", "k:1")
                    has_outlasted = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND now() - query_start > '2s'"
                    wait_for("a statement beyond the role's timeout", lambda: source.sql(has_outlasted))
                    migration.execute("COMMIT")
                sink.wait_equal(server)
                with psycopg.connect(url, autocommit=True) as other:
                    settings = "SELECT current_setting('synchronous_commit'), current_setting('statement_timeout')"
                    assert other.execute(settings).fetchall() == [("off", "1s")]
            call(server, "DEL", "k:2")
            connect("load", url, server)
            assert keys(server) == rows(source) != {}
            Mirror(url, server).refuses("needs a direct connection")
            for wrong, cause in ((url.replace(":pw@", ":bad@"), "authentication failed"), (url + "2", "no such database")):
                log = connect("sink", wrong, server, "--prefix=k:", "--once", status=1)
                assert cause in log and "retr" not in log, log
        finally:
            pooler.kill()


if __name__ == "__main__":
    cases = [strict_timeouts_and_a_read_only_role, libpq_options, passwords_are_rotated_without_a_restart, a_sink_works_through_pgbouncer]
    run_functions(with_fixture(new_source, cases))
