"""Application clusters: membership, election and messaging. docs/sdks.md describes the layout, which all SDKs share."""

import json
import threading
import uuid
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

from ._closing import Closing, opening
from ._keys import Entry, Keys, parse_entry
from ._leases import TTL_MS, Lease, Lock, monitor_key, supervise
from ._runtime import Flag, log
from ._transport import POLL_MS, CorewheelError, Transport

MESSAGE_BYTES_MAX = 1 << 20
INBOX_MESSAGES_MAX = 10_000
INBOX_TTL_MS = 7 * 86_400_000
REDELIVERY_S = 1
ENQUEUE = f"""
if redis.call('XLEN', KEYS[1]) >= {INBOX_MESSAGES_MAX} then return 0 end
redis.call('XADD', KEYS[1], '*', 'message', ARGV[1])
return redis.call('PEXPIRE', KEYS[1], {INBOX_TTL_MS})
"""


class Member(NamedTuple):
    id: str
    roles: list[str]
    tags: dict[str, str]
    topics: list[str]


class Leader(NamedTuple):
    id: str
    epoch: int


class GroupEvent(NamedTuple):
    """`member` is set for a join or leave. `leader` is the leader after the event, if there is one."""

    type: Literal["join", "leave", "leader"]
    member: Member | None
    leader: Leader | None


class Message(NamedTuple):
    """Duplicates of a message have the same `id`."""

    id: str
    sender: str
    topic: str
    data: Any


def parse_member(entry: Entry) -> Member:
    record = json.loads(entry.value)
    return Member(*(record[name] for name in Member._fields))


def parse_leader(entry: Entry) -> Leader:
    return Leader(entry.value.decode(), entry.create_revision)


def accepts(member: Member, topic: str) -> bool:
    return any(topic.startswith(pattern[:-1]) if pattern.endswith("*") else topic == pattern for pattern in member.topics)


class Group:
    def __init__(self, transport: Transport, name: str) -> None:
        if not name or "/" in name:
            raise ValueError(f"group name {name!r} is empty or contains '/'")
        self._transport, self._keys = transport, Keys(transport)
        self.prefix = f"groups/{name}/"

    @opening
    async def join(
        self,
        id: str,
        *,
        roles: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
        topics: Sequence[str] = ("*",),
        on_message: Callable[[Message], object] | None = None,
        ttl_ms: int = TTL_MS,
    ) -> "Membership":
        """Raises MEMBEREXISTS while the ID is in use. `on_message` handles one message at a time, and may be a coroutine function."""
        if isinstance(roles, str) or isinstance(topics, str):
            raise TypeError("roles and topics must be lists of strings")
        member = Member(id, list(roles), dict(tags or {}), list(topics) if on_message else [])
        membership = Membership(self._transport, self, member, on_message, await Lease._grant(self._transport, ttl_ms))
        await self._transport.runtime.shield(membership._start(), stop=membership.lost, undo=membership.close)
        return membership

    async def members(self, role: str | None = None) -> list[Member]:
        _, entries = await self._keys.range(f"{self.prefix}members/")
        return [member for member in map(parse_member, entries) if role is None or role in member.roles]

    async def leader(self) -> Leader | None:
        _, entry = await self._transport.call("ELECTION.LEADER", f"{self.prefix}leader", idempotent=True)
        return parse_leader(parse_entry(entry)) if entry else None

    async def events(self, *, stop: Flag | None = None) -> AsyncIterator[GroupEvent]:
        """Yields the current members as joins and the current leader, then every change."""
        known: set[Entry] = set()
        known_leader = None
        async for entries in self._keys.mirror(self.prefix, stop=stop):
            members = {entry for key, entry in entries.items() if key.startswith(f"{self.prefix}members/")}
            candidates = (parse_leader(entry) for key, entry in entries.items() if key.startswith(f"{self.prefix}leader/"))
            leader = min(candidates, key=lambda candidate: candidate.epoch, default=None)
            for entry in sorted(known - members):
                yield GroupEvent("leave", parse_member(entry), leader)
            for entry in sorted(members - known):
                yield GroupEvent("join", parse_member(entry), leader)
            if leader != known_leader:
                yield GroupEvent("leader", None, leader)
            known, known_leader = members, leader


class Membership(Closing):
    """This process's place in a group. Once `lost` is set, close it and join again."""

    def __init__(
        self, transport: Transport, group: Group, member: Member, on_message: Callable[[Message], object] | None, lease: Lease
    ) -> None:
        self._transport, self._group, self._on_message, self._lease = transport, group, on_message, lease
        # Nothing waits for `_campaigning`, so it suits both runtimes.
        self._handling, self._campaigning = transport.runtime.mutex(), threading.Lock()
        self.member, self.lost = member, lease.lost

    @opening
    async def campaign(self, *, wait_ms: int | None = None) -> Lock:
        """Waits to become leader. The lock's token is the epoch, and closing it resigns."""
        runtime = self._transport.runtime
        if self._campaigning.locked():
            # A cancelled campaign may still be resigning.
            await runtime.drain()
        if not self._campaigning.acquire(blocking=False):
            raise CorewheelError("HELD", "this member's previous campaign is still open")
        candidate = (f"{self._group.prefix}leader", self._lease.id)

        async def resign() -> None:
            try:
                await self._transport.poll("ELECTION.RESIGN", *candidate, stop=self.lost)
            finally:
                self._campaigning.release()

        command = ("ELECTION.CAMPAIGN", *candidate, self.member.id)
        return await Lock._acquire(self._transport, self._lease, command, wait_ms, lambda: runtime.shield(resign()))

    async def send(self, topic: str, data: object, *, to: str | None = None, role: str | None = None, reliable: bool = False) -> None:
        """Sends JSON data to one member, a role, or everyone including the sender: at least once if `reliable`, else at most once."""
        if to is not None and role is not None:
            raise ValueError("give either `to` or `role`")
        message = json.dumps(Message(str(uuid.uuid4()), self.member.id, topic, data)._asdict(), allow_nan=False)
        if len(message) > MESSAGE_BYTES_MAX:
            raise CorewheelError("TOOLARGE", f"the message exceeds {MESSAGE_BYTES_MAX} bytes")
        if not reliable:
            await self._transport.call("PUBLISH", self._channel(to, role), message)
            return
        recipients = [to] if to is not None else [member.id for member in await self._group.members(role) if accepts(member, topic)]
        if not recipients:
            raise CorewheelError("NOMEMBER", f"no addressed member accepts topic {topic!r}")
        full = [id for id in recipients if not await self._transport.call("EVAL", ENQUEUE, 1, self._inbox(id), message, idempotent=True)]
        if full:
            raise CorewheelError("INBOXFULL", f"not sent to {', '.join(full)}: {INBOX_MESSAGES_MAX} messages are waiting")

    async def close(self) -> None:
        """Leaves the group and resigns."""
        await self._lease.close()

    async def _start(self) -> None:
        try:
            # Subscribe before becoming visible, but deliver nothing until the ID is ours.
            async with self._handling:
                if self._on_message:
                    member = self.member
                    channels = [self._channel(), self._channel(to=member.id), *(self._channel(role=role) for role in member.roles)]
                    supervise(self._transport, self.lost, await self._transport.subscribe(channels, self._deliver, self.lost))
                await self._register()
        except BaseException:
            await self.close()
            raise
        if self._on_message:
            supervise(self._transport, self.lost, self._read_inbox())

    async def _register(self) -> None:
        key = f"{self._group.prefix}members/{self.member.id}"
        put = ("PUT", key, json.dumps(self.member._asdict()), "LEASE", self._lease.id)
        command = ("KV.TXN", "IF", "CREATE", key, "=", 0, "THEN", *put, "GET", key, "ELSE", "GET", key)
        reply = await self._transport.call(*command, idempotent=True)
        entry = parse_entry(reply[2][-1])
        if entry.lease != self._lease.id:
            self.lost.set()
            raise CorewheelError("MEMBEREXISTS", f"member {self.member.id!r} has already joined")
        monitor_key(self._transport, key, entry.create_revision, self.lost)

    async def _read_inbox(self) -> None:
        inbox = self._inbox(self.member.id)
        while not self.lost.is_set():
            reply = await self._transport.poll("XREAD", "COUNT", 16, "BLOCK", POLL_MS, "STREAMS", inbox, 0, stop=self.lost)
            for id, entry in reply[0][1] if reply else []:
                if not await self._deliver(entry[1]):
                    await self._transport.runtime.wait(self.lost, REDELIVERY_S)
                    break
                await self._transport.poll("XDEL", inbox, id, stop=self.lost)

    async def _deliver(self, encoded: bytes) -> bool:
        """Returns whether the message may be deleted."""
        try:
            record = json.loads(encoded)
            message = Message(record["id"], record["sender"], str(record["topic"]), record.get("data"))
        except (ValueError, KeyError, TypeError, RecursionError) as error:
            log.warning("discarding a malformed message: %r", error)
            return True
        async with self._handling:
            if self.lost.is_set():
                return False
            try:
                if self._on_message and accepts(self.member, message.topic):
                    await self._transport.runtime.resolve(self._on_message(message))
            except Exception:
                log.exception("the handler failed on message %s", message.id)
                return False
        return True

    def _inbox(self, id: str) -> str:
        return f"{self._group.prefix}inbox/{id}"

    def _channel(self, to: str | None = None, role: str | None = None) -> str:
        target = f"member/{to}" if to is not None else f"role/{role}" if role is not None else "all"
        # Unlike keys, channels are shared by all namespaces.
        return f"{self._group.prefix}{self._transport.namespace}/{target}"
