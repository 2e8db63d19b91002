"""What sessions on different nodes learn of each other: notifications, advisory locks, temporary tables and their activity."""

import os
import signal
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar

import psycopg

from judge.polling import TIMEOUT_S, wait_for
from judge.program import COREWHEEL
from judge.replica_set import ReplicaSet
from judge.sql import Connection, Endpoint, SqlServer, outcome, sql_process
from judge.suite import run_classes


def receive(connection: Connection, count: int) -> list[str]:
    return [notification.payload for notification in connection.notifies(timeout=TIMEOUT_S, stop_after=count)]


class AcrossNodes(unittest.TestCase):
    endpoints: ClassVar[list[Endpoint]]

    @classmethod
    def setUpClass(cls) -> None:
        nodes = ReplicaSet(COREWHEEL)
        cls.endpoints = [Endpoint.enable(node) for node in nodes.nodes]
        cls.enterClassContext(nodes)

    def setUp(self) -> None:
        self.first, self.second, self.third = (self.enterContext(endpoint.wait_ready()) for endpoint in self.endpoints)

    def test_notifications_follow_commits(self) -> None:
        for listener in (self.second, self.third):
            listener.execute("LISTEN jobs")
        self.first.execute("BEGIN; NOTIFY jobs, 'undone'; ROLLBACK")
        self.first.execute("BEGIN; NOTIFY jobs, 'a'; NOTIFY other, 'x'; SAVEPOINT s; NOTIFY jobs, 'b'")
        self.first.execute("ROLLBACK TO s; NOTIFY jobs, 'a'; COMMIT")
        self.first.execute("SELECT pg_notify('jobs', n::text) FROM generate_series(1, 200) n")
        for listener in (self.second, self.third):
            self.assertEqual(receive(listener, 201), ["a", *map(str, range(1, 201))])
        self.second.execute("UNLISTEN *")
        self.first.execute("NOTIFY jobs, 'unheard'")
        self.second.execute("LISTEN jobs")
        self.first.execute("NOTIFY jobs, 'last'")
        self.assertEqual(receive(self.second, 1), ["last"])
        self.assertEqual(outcome(self.first, "SELECT pg_notify('jobs', repeat('x', 8000))"), "22023")

    def test_advisory_locks(self) -> None:
        self.first.execute("BEGIN; SELECT pg_advisory_lock(1), pg_advisory_xact_lock_shared(2); ROLLBACK")
        self.assertEqual(outcome(self.second, "SELECT pg_try_advisory_lock(1), pg_try_advisory_lock(2)"), [(False, True)])
        # A statement that is planned again after a schema change must not unlock twice.
        self.third.execute("CREATE TABLE unrelated ()")
        self.assertEqual(outcome(self.second, "SELECT pg_advisory_unlock(2)"), [(True,)])
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(outcome, self.second, "SELECT pg_advisory_lock(1)")
            self.first.close()
            self.assertEqual(waiting.result(TIMEOUT_S), [("",)])

    def test_temporary_tables_are_private_and_end_with_the_session(self) -> None:
        count = "SELECT count(*) FROM pg_class WHERE relname = 'scratch'"
        self.first.execute("CREATE TEMP TABLE scratch AS SELECT 1")
        self.assertEqual((outcome(self.second, "TABLE scratch"), outcome(self.second, count)), ("42P01", [(1,)]))
        self.first.close()
        wait_for("the table to go", lambda: outcome(self.second, count) == [(0,)])

    def test_a_waiting_session_is_listed_and_can_be_ended(self) -> None:
        waiter = self.enterContext(self.endpoints[0].connect(application_name="waiter"))
        self.first.execute("SELECT pg_advisory_lock(7)")
        listed = "SELECT state, query, objid, granted FROM pg_stat_activity JOIN pg_locks USING (pid) WHERE wait_event_type = 'Lock'"
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(waiter.execute, "SELECT pg_advisory_lock(7)")
            rows = wait_for("the wait", lambda: outcome(self.first, listed))
            self.assertEqual(rows, [("active", "SELECT pg_advisory_lock(7)", 7, False)])
            self.first.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'waiter'")
            self.assertIsInstance(waiting.exception(TIMEOUT_S), psycopg.errors.AdminShutdown)


class AfterCrash(unittest.TestCase):
    def test_locks_and_temporary_tables_are_released(self) -> None:
        server = self.enterContext(SqlServer())
        self.enterContext(server.connect()).execute("CREATE TEMP TABLE lost (); SELECT pg_advisory_lock(1)")
        os.kill(sql_process(server.engine.pid), signal.SIGKILL)
        connection = self.enterContext(server.wait_ready())
        connection.execute("SELECT pg_advisory_lock(1)")
        connection.execute("CREATE TEMP TABLE found ()")
        self.assertEqual(outcome(connection, "SELECT relname FROM pg_class WHERE relpersistence = 't'"), [("found",)])


if __name__ == "__main__":
    run_classes()
