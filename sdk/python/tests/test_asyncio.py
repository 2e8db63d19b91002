"""What is specific to the asyncio API. test_client.py covers the shared logic. These tests need the servers that ci/sdk/suite.py starts."""

import asyncio
import contextlib
import inspect
import os
import threading
import unittest
from collections.abc import Awaitable, Callable
from typing import Any

import corewheel
from corewheel.asyncio import Attempt, Client, CorewheelError, Leader, Message
from test_client import LONG_MS, TIMEOUT_S, URLS, control


async def eventually(probe: Callable[[], Awaitable[object]]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not await probe():
            await asyncio.sleep(0.02)


async def cancel(task: asyncio.Task[Any]) -> None:
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled(), task


class AsyncioTest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.client = await self.enterAsyncContext(Client(URLS))
        self.keys = self.client.keys

    def fails(self, pattern: str) -> contextlib.AbstractContextManager[object]:
        return self.assertRaisesRegex(CorewheelError, f"^{pattern}")

    async def wait_for_keys(self, prefix: str, count: int) -> None:
        async with asyncio.timeout(TIMEOUT_S):
            async for entries in self.keys.mirror(prefix):
                if len(entries) == count:
                    return

    async def test_both_apis_have_the_same_methods(self) -> None:
        def methods(cls: type) -> dict[str, list[tuple[object, ...]]]:
            functions = {name: value for name, value in vars(cls).items() if inspect.isfunction(value) and not name.startswith("_")}
            return {name: [(p.name, p.kind, p.default) for p in inspect.signature(f).parameters.values()] for name, f in functions.items()}

        self.assertEqual(corewheel.__all__, corewheel.asyncio.__all__)
        for name in ("Client", "Group", "Keys", "Lease", "Lock", "Machines", "Membership", "Queue"):
            self.assertEqual(methods(getattr(corewheel, name)), methods(getattr(corewheel.asyncio, name)))

    async def test_concurrent_calls_share_connections_and_need_no_threads(self) -> None:
        threads = set(threading.enumerate())
        async with self.client.lock("threads"):
            counts = await asyncio.gather(*(self.keys.increment("n") for _ in range(500)))
            self.assertLessEqual(set(threading.enumerate()), threads)
        self.assertEqual(sorted(counts), list(range(1, 501)))
        self.assertLessEqual(len(set(await asyncio.gather(*(self.client.call("CLIENT", "ID") for _ in range(500))))), 70)

    async def test_connection_settings(self) -> None:
        async with Client(os.environ["SDK_TLS_URLS"], ssl_ca_certs=os.environ["SDK_CA_FILE"]) as secure:
            self.assertEqual(await secure.call("PING"), b"PONG")
        with self.fails("CLOSED"):
            await secure.call("PING")
        with self.fails("UNAVAILABLE.*certificate"):
            await Client(os.environ["SDK_TLS_URLS"], retry_ms=0).call("PING")
        with self.fails("NOAUTH"):
            await Client(URLS, password="wrong").queue("q").work(print, concurrency=2)
        async with Client(os.environ["SDK_RANKED_URLS"]) as ranked:
            entries = [await ranked.keys.get(f"via_{down}") for down in ("00", "b0", "00", "c0", "bc")]
        self.assertEqual(b"".join(entry.value for entry in entries if entry), b"bccba")

    async def test_only_idempotent_requests_are_repeated(self) -> None:
        async with Client(os.environ["SDK_LOSSY_URL"]) as lossy:
            with self.fails("UNKNOWN"):
                await lossy.keys.increment("lose_count")
            machines = lossy.machines
            await machines.define("door", 1, "states: [a, b]\ninitial: a\ntransitions: [{from: a, event: GO, to: b}]")
            id, events = await machines.create("door"), await machines.watch(machine="door")
            self.assertTrue((await machines.apply(id, "GO", key="lose_apply"))["replayed"])
            self.assertEqual((await anext(events))["to_state"], "b")

    async def test_a_cancelled_call_leaves_no_stale_reply(self) -> None:
        for steps in range(30):
            call = asyncio.create_task(self.client.call("BLPOP", "nothing", "0.05"))
            for _ in range(steps):
                await asyncio.sleep(0)
            call.cancel()
            await asyncio.wait([call])
            self.assertEqual(await self.client.call("ECHO", steps), str(steps).encode())

    async def test_cancellation_at_any_step_leaves_no_lease_or_task(self) -> None:
        async def lock(client: Client) -> None:
            async with client.lock("any", ttl_ms=LONG_MS):
                await asyncio.sleep(0)

        async def join(client: Client) -> None:
            async with client.group("any").join("a", on_message=print, ttl_ms=LONG_MS) as me, me.campaign():
                await asyncio.sleep(0)

        async def cancel_after(action: Callable[[Client], Any], steps: int) -> bool:
            """A step is the start or the end of a request. Returns false if the action finished first."""
            async with Client(URLS) as client:
                task, retry = asyncio.create_task(action(client)), client._transport._retry

                async def counted(*arguments: Any) -> Any:
                    nonlocal steps
                    if (steps := steps - 1) == 0:
                        task.cancel()
                    reply = await retry(*arguments)
                    if (steps := steps - 1) == 0:
                        task.cancel()
                    return reply

                client._transport._retry = counted  # type: ignore[assignment, method-assign]
                await asyncio.wait([task])
            return task.cancelled() or task.result()

        leases, tasks = await self.client.call("LEASE.LIST"), asyncio.all_tasks()
        for action in (lock, join):
            steps = 1
            while await cancel_after(action, steps):
                self.assertEqual(((await self.client.call("LEASE.LIST"))[1:], asyncio.all_tasks()), (leases[1:], tasks), steps)
                steps += 1
            self.assertGreater(steps, 8)

    async def test_a_cancelled_wait_leaves_the_queue(self) -> None:
        async with self.client.lock("queue"):
            waiter = asyncio.create_task(self.client.lock("queue", ttl_ms=LONG_MS))
            await self.wait_for_keys("queue/", 2)
            await cancel(waiter)
            await self.wait_for_keys("queue/", 1)
        group = self.client.group("queue")
        async with group.join("a") as a, group.join("b") as b:
            async with a.campaign():
                candidate = asyncio.create_task(b.campaign())
                await self.wait_for_keys("groups/queue/leader/", 2)
                await cancel(candidate)
            async with b.campaign() as leadership:
                self.assertEqual(await group.leader(), Leader("b", leadership.token))

    async def test_lock_renews_and_reports_loss(self) -> None:
        async with self.client.lock("l", ttl_ms=6000) as lock:
            with self.fails("HELD"):
                await self.client.lock("l", wait_ms=7000)
            self.assertFalse(lock.lost.is_set())
            await self.keys.delete(lock.key)
            await asyncio.wait_for(lock.lost.wait(), TIMEOUT_S)

    async def test_loss_is_reported_while_a_renewal_hangs(self) -> None:
        async with Client(URLS, timeout_ms=LONG_MS) as client:
            lock = await client.lock("cut", ttl_ms=6000)
            self.addCleanup(control, "heal")
            await asyncio.to_thread(control, "freeze")
            await asyncio.wait_for(lock.lost.wait(), TIMEOUT_S)

    async def test_worker(self) -> None:
        queue, running, completed = self.client.queue("work"), asyncio.Queue[Attempt](), asyncio.Queue[Attempt]()

        async def handle(job: Attempt) -> object:
            if job.payload == b"hang":
                await running.put(job)
                await job.lost.wait()
            elif job.payload == b"cancelled future":
                future = asyncio.Future[None]()
                future.cancel()
                await future
            return {"attempt": job.attempt}

        worker = asyncio.create_task(queue.work(handle, concurrency=2, lease_ms=LONG_MS, on_completed=completed.put))
        hanging, broken, good = [await queue.add(payload, max_attempts=1) for payload in ("hang", "cancelled future", "good")]
        attempt = await running.get()
        self.assertEqual((await completed.get()).id, good)
        await cancel(worker)
        jobs = [job for id in (hanging, broken, good) if (job := await queue.get(id))]
        outcomes = [(job.state, job.result or str(job.error).split(":")[0]) for job in jobs]
        self.assertEqual(outcomes, [("dead", "CancelledError"), ("dead", "RuntimeError"), ("completed", b'{"attempt":1}')])
        self.assertTrue(attempt.lost.is_set())

    async def test_failover(self) -> None:
        self.addCleanup(control, "heal")
        watch, inbox, queue, stop = await self.keys.watch("f/"), asyncio.Queue[Message](), self.client.queue("f"), asyncio.Event()
        worker = asyncio.create_task(queue.work(lambda job: job.payload, stop=stop))

        async def broadcast_arrives() -> bool:
            await me.send("broadcast", None)
            return not inbox.empty() and inbox.get_nowait().topic == "broadcast"

        async with self.client.group("f").join("a", on_message=inbox.put, ttl_ms=LONG_MS) as me, me.campaign() as leadership:
            for fault in ("kill", "freeze"):
                before = await self.keys.put("f/key", "")
                await asyncio.to_thread(control, fault)
                await me.send(fault, None, to="a", reliable=True)
                after = await self.keys.transact([leadership.guard], {"f/key": ""})
                self.assertEqual([(await anext(watch)).entry.mod_revision for _ in range(2)], [before, after])
                while (await inbox.get()).topic != fault:
                    pass
                await eventually(broadcast_arrives)
                job = await queue.get(await queue.add(fault, key=fault), wait_ms=LONG_MS)
                self.assertEqual(job and job.result, fault.encode())
                await asyncio.to_thread(control, "heal")
            self.assertFalse(leadership.lost.is_set())
        stop.set()
        await worker


if __name__ == "__main__":
    unittest.main()
