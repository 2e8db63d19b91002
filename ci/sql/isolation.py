"""The standard anomalies and lock waits at each isolation level. PostgreSQL runs the same schedules and must give the same results."""

import select
import time
import unittest
from typing import Any

from psycopg import pq

from judge.polling import TIMEOUT_S, wait_for
from judge.sql import PARTITIONS, Connection, Endpoint, Postgres, SqlServer, partitioned
from judge.suite import run_classes

LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
SETUP = """DROP TABLE IF EXISTS child, t; CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 10), (2, 20);
    CREATE TABLE child (k int REFERENCES t)"""
ALL = "SELECT * FROM t ORDER BY k"


def put(key: int, value: object) -> str:
    return f"UPDATE t SET v = {value} WHERE k = {key}"


def get(key: int) -> str:
    return f"SELECT v FROM t WHERE k = {key}"


# Each step starts with its session. `!` marks one that blocks; its result is collected before the session's next step.
# Sessions that are still open at the end commit in order.
SCHEDULES = {
    "dirty write (G0)": f"a {put(1, 11)}; b! {put(1, 12)}; a {put(2, 21)}; a COMMIT; b {put(2, 22)}",
    "aborted read (G1a)": f"a {put(1, 11)}; b {ALL}; a ROLLBACK; b {ALL}",
    "intermediate read (G1b)": f"a {put(1, 11)}; b {ALL}; a {put(1, 12)}; a COMMIT; b {ALL}",
    "circular information flow (G1c)": f"a {put(1, 11)}; b {put(2, 22)}; a {get(2)}; b {get(1)}",
    "observed transaction vanishes": f"a UPDATE t SET v = 0; b! {put(1, 12)}; a COMMIT; c {get(1)}; b {put(2, 18)}; b COMMIT; c {ALL}",
    "phantom": "a SELECT k FROM t WHERE v = 30; b INSERT INTO t VALUES (3, 30); b COMMIT; a SELECT k FROM t WHERE v % 3 = 0",
    "write predicate": f"a UPDATE t SET v = v + 10; b! DELETE FROM t WHERE v = 20; a COMMIT; b {ALL}",
    "lost update (P4)": f"a {get(1)}; b {get(1)}; a {put(1, 11)}; b! {put(1, 12)}",
    "increments": f"a {put(1, 'v + 1')}; b! {put(1, 'v + 1')}",
    "update after a rollback": f"a {put(1, 11)}; b! {put(1, 'v + 5')}; a ROLLBACK",
    "update of a deleted row": f"a DELETE FROM t WHERE k = 1; b! {put(1, 12)}",
    "read skew (G-single)": f"a {get(1)}; b {put(1, 12)}; b {put(2, 18)}; b COMMIT; a {get(2)}",
    "write skew (G2-item)": f"a {get(2)}; b {get(1)}; a {put(1, 11)}; b {put(2, 21)}",
    "predicate write skew (G2)": f"a {ALL}; b {ALL}; a INSERT INTO t VALUES (3, 30); b INSERT INTO t VALUES (4, 42)",
    "write skew on absent keys": f"a {get(4)}; b {get(3)}; a INSERT INTO t VALUES (3, 30); b INSERT INTO t VALUES (4, 42)",
    "write skew in a join": f"a SELECT sum(x.v) FROM t x, t y; b SELECT sum(x.v) FROM t x, t y; a {put(1, 0)}; b {put(2, 0)}",
    "read-only anomaly": f"a {ALL}; b {put(2, 25)}; b COMMIT; c {ALL}; c COMMIT; a {put(1, 0)};COMMIT",
    "one overwritten read": f"a {get(1)}; a {put(2, 21)}; b {put(1, 11)}; b COMMIT",
    "a reader older than the overwriter": f"a {ALL}; c {ALL}; b {put(2, 25)}; b COMMIT; c COMMIT; a {put(1, 0)}",
    "a child passes a queued lock": f"a INSERT INTO child VALUES (1); b! {get(1)} FOR UPDATE; c INSERT INTO child VALUES (1); c COMMIT",
    "comment and grant": f"a {get(1)}; b COMMENT ON TABLE t IS 'x'; b GRANT SELECT ON t TO PUBLIC; b COMMIT; a INSERT INTO t VALUES (3, 3)",
    "disjoint writes": f"a {put(1, 11)}; b {put(2, 22)}",
    "duplicate key": "a INSERT INTO t VALUES (3, 1); b! INSERT INTO t VALUES (3, 2)",
    "duplicate key rolled back": "a INSERT INTO t VALUES (3, 1); b! INSERT INTO t VALUES (3, 2); a ROLLBACK",
    "upsert": f"b {get(1)}; a INSERT INTO t VALUES (3, 1); b! INSERT INTO t VALUES (3, 2) ON CONFLICT (k) DO UPDATE SET v = t.v + 5",
    "FOR UPDATE": f"a {get(1)} FOR UPDATE; b! {get(1)} FOR UPDATE; a {put(1, 11)}",
    "FOR SHARE": f"a {get(1)} FOR SHARE; b {get(1)} FOR SHARE; c! {put(1, 11)}",
    "NOWAIT and SKIP LOCKED": f"a {get(1)} FOR UPDATE; b {ALL} LIMIT 1 FOR UPDATE SKIP LOCKED; b {get(1)} FOR UPDATE NOWAIT",
    "lock timeout": f"a {put(1, 11)}; b SET LOCAL lock_timeout = 50; b {put(1, 12)}",
    "savepoint": f"a {put(1, 11)}; a SAVEPOINT s; a {put(2, 21)}; b! {put(2, 22)}; a ROLLBACK TO s; b {get(1)} FOR UPDATE NOWAIT",
    "an error releases locks": f"a {put(1, 11)}; b! {put(1, 12)}; a SELECT 1 / 0; b COMMIT",
    "parent deleted late": "a INSERT INTO child VALUES (1); b! DELETE FROM t WHERE k = 1",
    "parent deleted first": f"b {get(2)}; a DELETE FROM t WHERE k = 1; b! INSERT INTO child VALUES (1)",
    "parent updated": f"a {put(1, 11)}; b INSERT INTO child VALUES (1); b COMMIT",
    "child deleted first": "c INSERT INTO child VALUES (1); c COMMIT; a DELETE FROM child; b! DELETE FROM t WHERE k = 1; a ROLLBACK",
    "key moved": "a UPDATE t SET k = 3 WHERE k = 1; b! UPDATE t SET v = v + 1 WHERE v = 10",
    "joined update": f"a {put(1, 11)}; b! UPDATE t SET v = t.v + x.v FROM t x WHERE x.k = t.k",
    "DO NOTHING waits for a delete": "a DELETE FROM t WHERE k = 1; b! INSERT INTO t VALUES (1, 0) ON CONFLICT DO NOTHING",
    "second table lock": f"a {put(1, 11)}; b LOCK child; b! LOCK t; a COMMIT; b {get(1)}",
    "upsert on a locked row": f"c CREATE UNIQUE INDEX ON t (v); c COMMIT; a {get(1)} FOR UPDATE; "
    "b! INSERT INTO t VALUES (3, 10) ON CONFLICT (v) DO UPDATE SET k = 3; a DELETE FROM t WHERE k = 1; a ROLLBACK",
    "parent locked by another key": "c CREATE UNIQUE INDEX ON t (v); c ALTER TABLE child ADD v int REFERENCES t (v); c COMMIT; "
    f"a {get(1)} FOR UPDATE; b! INSERT INTO child (v) VALUES (10)",
    "DO NOTHING blocks no update": f"a INSERT INTO t VALUES (1, 0) ON CONFLICT DO NOTHING; b {put(1, 12)}",
    "table lock": f"a {put(1, 11)}; b! LOCK t; a COMMIT; b {get(1)}",
    "index build waits for writers": "a INSERT INTO t VALUES (3, 10); b! CREATE UNIQUE INDEX ON t (v)",
    "a waiting DELETE ignores new rows": "a DELETE FROM t WHERE k = 1; a INSERT INTO t VALUES (3, 30); b! DELETE FROM t",
    "row replaced": f"a DELETE FROM t WHERE k = 1; a INSERT INTO t VALUES (1, 30); b! {put(1, 12)}",
    "key moved from under a lookup": f"a UPDATE t SET k = 3 WHERE k = 1; b! {put(1, 12)}",
    "keys swapped": "a UPDATE t SET k = k + 2; a UPDATE t SET k = 5 - k; b! UPDATE t SET v = v + k WHERE v = 10 RETURNING *",
    "locked row has moved": "a UPDATE t SET k = 3 WHERE k = 1; b! SELECT * FROM t WHERE v = 10 FOR UPDATE",
    "rechecked join": f"a {put(1, 11)}; a INSERT INTO t VALUES (3, 30); b! SELECT * FROM t JOIN t x USING (k) ORDER BY k FOR UPDATE OF t",
    "recheck drops a joined row": f"a {put(1, 11)}; b! SELECT * FROM t JOIN t x USING (v) ORDER BY 1 FOR UPDATE OF t",
    "recheck below LIMIT": f"a {put(1, 0)}; b! SELECT * FROM t WHERE v > 0 ORDER BY k LIMIT 1 FOR UPDATE",
    "an uncommitted row is not waited for": f"a INSERT INTO t VALUES (3, 30); b {put(3, 31)}; b {get(3)} FOR UPDATE",
    "missing keys are not locked": "a DELETE FROM t WHERE k = 3; b DELETE FROM t WHERE k = 4; a INSERT INTO t VALUES (4, 0); a ROLLBACK",
    "children, then their parent": f"a INSERT INTO child VALUES (1); b INSERT INTO child VALUES (1); a {get(1)} FOR NO KEY UPDATE; "
    f"b! {get(1)} FOR NO KEY UPDATE",
    "unrelated DDL": "a TRUNCATE child; b CREATE TABLE unrelated (k int); b ROLLBACK",
    "one name created twice": "a CREATE TABLE unrelated (k int); b! CREATE TABLE unrelated (k int); a ROLLBACK; b ROLLBACK",
    "purge by ctid": f"a {put(1, 11)}; b! DELETE FROM t WHERE ctid IN (SELECT ctid FROM t WHERE v = 10 LIMIT 5)",
    "purge by a list of ctids": f"a {put(1, 11)}; b! DELETE FROM t WHERE ctid = ANY (ARRAY(SELECT ctid FROM t WHERE v = 10))",
    "update joined by ctid": f"a {put(1, 11)}; b! UPDATE t SET v = 0 FROM (SELECT ctid FROM t WHERE v = 10) x WHERE t.ctid = x.ctid",
    "KEY SHARE beside an update": f"a {get(1)} FOR KEY SHARE; b {put(1, 12)}; b COMMIT; c! DELETE FROM t WHERE k = 1",
}
MODES = ["KEY SHARE", "SHARE", "NO KEY UPDATE", "UPDATE"]
SCHEDULES |= {f"{held}, {wanted}": f"a {get(1)} FOR {held}; b {get(1)} FOR {wanted} NOWAIT" for held in MODES for wanted in MODES}
# With partitions, a unique key must include `k`.
UNPARTITIONED = {name for name, schedule in SCHEDULES.items() if "UNIQUE INDEX" in schedule}
# PostgreSQL fails a statement whose row has gone to another partition. Ours must act as it does without partitions.
ROW_MOVES = {"key moved", "key moved from under a lookup", "keys swapped", "locked row has moved"}
# PostgreSQL's ctids repeat across partitions, so these would also change another partition's row there.
CTID_LOOKUPS = {name for name, schedule in SCHEDULES.items() if "ctid" in schedule}


def collect(session: Connection) -> Any:
    """The last result of the query in progress."""
    raw, last = session.pgconn, None
    while True:
        while raw.is_busy():
            assert select.select([raw.socket], [], [], TIMEOUT_S)[0], "the statement is still blocked"
            raw.consume_input()
        if (result := raw.get_result()) is None:
            return last
        rows = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
        last = result.error_field(pq.DiagnosticField.SQLSTATE) or (result.command_status, rows)


class Player:
    def __init__(self, endpoint: Endpoint) -> None:
        self.endpoint, self.admin = endpoint, endpoint.connect(prepare_threshold=None)
        self.sessions = {name: endpoint.connect() for name in "abc"}

    def close(self) -> None:
        for connection in (self.admin, *self.sessions.values()):
            connection.close()

    def waiters(self) -> int:
        if isinstance(self.endpoint, SqlServer):
            with self.endpoint.engine.client() as client:
                return int(client.call("INFO", "clients").split(b"blocked_clients:")[1].split()[0])
        return self.admin.execute("SELECT 1 FROM pg_locks WHERE NOT granted").rowcount

    def play(self, level: str, schedule: str, partitions: int = 0) -> list[tuple[str, Any]]:
        self.admin.execute(partitioned(SETUP, partitions))
        for session in self.sessions.values():
            session.execute(f"BEGIN ISOLATION LEVEL {level}", prepare=False)
        history: list[tuple[str, Any]] = []
        blocked: dict[str, str] = {}
        for step in f"{schedule}; a COMMIT; b COMMIT; c COMMIT".split("; "):
            name, session = step[0], self.sessions[step[0]]
            if name in blocked:
                history.append((blocked.pop(name), collect(session)))
            session.pgconn.send_query(step[2:].encode())
            if step[1] == "!":
                blocked[name] = step
                # A request that is about to be granted also counts as blocked for a moment.
                wait_for(f"{step} to block", lambda: all(self.waiters() == len(blocked) for _ in range(3)))
            elif (result := collect(session)) not in [(b"COMMIT", []), (b"ROLLBACK", [])]:
                history.append((step, result))
        return [*history, ("end", self.admin.execute(ALL).fetchall())]


class Isolation(unittest.TestCase):
    maxDiff = None

    def player(self, endpoint: SqlServer | Postgres) -> Player:
        player = Player(self.enterContext(endpoint))
        self.addCleanup(player.close)
        return player

    def test_schedules_match_postgresql(self) -> None:
        ours, reference = self.player(SqlServer()), self.player(Postgres())
        for name, schedule in SCHEDULES.items():
            count = 0 if name in UNPARTITIONED else PARTITIONS
            reference_count = 0 if name in ROW_MOVES | CTID_LOOKUPS else count
            for level in LEVELS:
                with self.subTest(name, level=level):
                    self.assertEqual(ours.play(level, schedule, count), reference.play(level, schedule, reference_count))

    def test_a_row_that_changes_partition_keeps_its_foreign_keys(self) -> None:
        ours = self.player(SqlServer())
        reference = self.player(Postgres())
        update = "UPDATE t SET k = 3 WHERE k = 1"
        merge = "MERGE INTO t USING (VALUES (1)) s (k) ON t.k = s.k WHEN MATCHED THEN UPDATE SET k = 3"
        others = ["INSERT INTO child VALUES (1)", f"{get(1)} FOR KEY SHARE"]
        schedules = [f"a {update}; b! INSERT INTO t VALUES (1, 0) ON CONFLICT DO NOTHING"]
        for move in (update, merge):
            schedules += [f"a {move}; b! {other}" for other in others] + [f"a {other}; b! {move}" for other in others]
        for schedule in schedules:
            for level in LEVELS:
                with self.subTest(schedule, level=level):
                    self.assertEqual(ours.play(level, schedule, partitions=2), reference.play(level, schedule))
        ours.admin.execute(partitioned(SETUP, 2))
        partitions = [ours.admin.execute(f"UPDATE t SET k = {key} WHERE k = 1 RETURNING tableoid").fetchall() for key in (1, 3)]
        self.assertNotEqual(partitions[0], partitions[1], "the row must change partition")

    def test_a_writer_never_misses_a_new_index(self) -> None:
        """PostgreSQL reports the duplicate at every level, because its catalog ignores the snapshot."""
        player = self.player(SqlServer())
        schedule = "a CREATE UNIQUE INDEX ON t (v); b! INSERT INTO t VALUES (3, 10)"
        self.assertEqual([player.play(level, schedule)[1][1] for level in LEVELS], [b"23505", b"40001", b"40001"])

    def test_deleting_a_dropped_table_fails_no_transaction(self) -> None:
        """The session first plans its read for the dropped table, whose rows are deleted in the background."""
        player = self.player(SqlServer())
        session = player.sessions["a"]
        player.admin.execute(f"{SETUP}; INSERT INTO t SELECT n, n FROM generate_series(3, 20000) n")
        session.execute(get(20_000))
        player.admin.execute(SETUP)
        session.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; {get(20_000)}; {put(1, 11)}")
        time.sleep(1)
        self.assertEqual(session.execute("COMMIT").statusmessage, "COMMIT")

    def test_a_deadlock_aborts_one_transaction(self) -> None:
        player = self.player(SqlServer())
        for level in LEVELS:
            history = player.play(level, f"a {put(1, 1)}; b {put(2, 2)}; a! {put(2, 1)}; b {put(1, 2)}")
            self.assertEqual([result for _, result in history].count(b"40P01"), 1)
            self.assertIn(history[-1][1], ([(1, 1), (2, 1)], [(1, 2), (2, 2)]))


if __name__ == "__main__":
    run_classes()
