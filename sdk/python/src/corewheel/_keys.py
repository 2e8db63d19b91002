"""Versioned keys and watches."""

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, Literal, NamedTuple

from ._runtime import Argument, Flag
from ._transport import POLL_MS, CorewheelError, Transport, options

Comparison = tuple[Literal["VALUE", "VERSION", "CREATE", "MOD", "LEASE"], str, Literal["=", "!=", "<", ">"], Argument]


class Entry(NamedTuple):
    key: str
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


class Change(NamedTuple):
    type: Literal["put", "delete"]
    entry: Entry


def parse_entry(reply: list[Any]) -> Entry:
    return Entry(reply[0].decode(errors="surrogateescape"), *reply[1:6])


class Keys:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def get(self, key: str, *, revision: int | None = None) -> Entry | None:
        reply = await self._transport.call("KV.GET", key, *options(REV=revision), idempotent=True)
        return parse_entry(reply) if reply else None

    async def put(self, key: str, value: str | bytes, *, lease: int | None = None) -> int:
        """Returns the new revision."""
        return int((await self._transport.call("KV.PUT", key, value, *options(LEASE=lease)))[0])

    async def delete(self, key: str, *, prefix: bool = False) -> int:
        """Returns the number of keys deleted."""
        return int((await self._transport.call("KV.DEL", key, *options(PREFIX=prefix)))[1])

    async def increment(self, key: str, by: int = 1, *, min: int | None = None, max: int | None = None, ttl_ms: int | None = None) -> int:
        """Returns the new value, or raises BOUNDS. The TTL starts when the key is created."""
        return int((await self._transport.call("KV.INCR", key, *options(BY=by, MIN=min, MAX=max, TTL=ttl_ms)))[1])

    async def transact(self, conditions: Sequence[Comparison], writes: Mapping[str, str | bytes | None]) -> int | None:
        """Applies the writes atomically; None deletes. Returns the revision, or None if a condition is false."""
        command: list[Argument] = ["KV.TXN"]
        for index, condition in enumerate(conditions):
            command += ["AND" if index else "IF", *condition]
        command.append("THEN")
        for key, value in writes.items():
            command += ["DEL", key] if value is None else ["PUT", key, value]
        revision, succeeded, _ = await self._transport.call(*command)
        return revision if succeeded else None

    async def range(self, prefix: str) -> tuple[int, list[Entry]]:
        """Returns a revision and all entries at that revision."""
        revision, _, _, entries, cursor = await self._transport.call("KV.RANGE", prefix, "PREFIX", idempotent=True)
        stem = prefix.encode(errors="surrogateescape").rstrip(b"\xff")
        end = stem[:-1] + bytes([stem[-1] + 1 if stem else 0])
        while cursor:
            *_, page, cursor = await self._transport.call("KV.RANGE", cursor, "TO", end, "REV", revision, idempotent=True)
            entries += page
        return revision, [parse_entry(entry) for entry in entries]

    async def watch(self, prefix: str, *, start: int | None = None, stop: Flag | None = None) -> AsyncIterator[Change]:
        """Returns an iterator of each change, from revision `start` or from this call. Raises COMPACTED if the history is gone."""
        first = start or (await self._transport.call("KV.WATCH", prefix, "PREFIX", idempotent=True))[1]
        return (change async for changes in self._revisions(prefix, first, stop) for change in changes)

    async def mirror(self, prefix: str, *, stop: Flag | None = None) -> AsyncIterator[Mapping[str, Entry]]:
        """Yields the entries now and after each revision, in a mapping that is updated in place. Reloads after a compaction."""
        while True:
            try:
                revision, loaded = await self.range(prefix)
                entries = {entry.key: entry for entry in loaded}
                yield entries
                async for changes in self._revisions(prefix, revision + 1, stop):
                    for kind, entry in changes:
                        if kind == "put":
                            entries[entry.key] = entry
                        else:
                            entries.pop(entry.key, None)
                    yield entries
                return
            except CorewheelError as error:
                if error.code != "COMPACTED":
                    raise

    async def _revisions(self, prefix: str, start: int, stop: Flag | None) -> AsyncIterator[Iterator[Change]]:
        while reply := await self._transport.poll("KV.WATCH", prefix, "PREFIX", "FROM", start, "BLOCK", POLL_MS, stop=stop):
            _, start, events = reply
            changes = (Change(event[0].decode(), parse_entry(event[1])) for event in events)
            for _, group in groupby(changes, lambda change: change.entry.mod_revision):
                yield group
