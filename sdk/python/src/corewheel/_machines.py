"""State machines. A change is retried only if it has an idempotency `key`."""

import json
from collections.abc import AsyncIterator, Mapping
from typing import Any, NotRequired, TypedDict

from ._runtime import Argument, Flag
from ._transport import POLL_MS, Transport, options


class Instance(TypedDict):
    id: str
    machine: str
    version: int
    state: str
    ctx: Any
    created_at: int
    updated_at: int
    last_wal_offset: int


class Transition(TypedDict):
    from_state: str
    to_state: str
    ctx: Any
    wal_offset: int
    replayed: NotRequired[bool]


class MachineEvent(Transition):
    instance_id: str
    machine: str
    event: str
    payload: Any
    time: int
    store: NotRequired[int]


def encode(value: object) -> str | None:
    return None if value is None else json.dumps(value)


class Machines:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def define(self, machine: str, version: int, definition: str | Mapping[str, object]) -> None:
        """`definition` is a mapping, or JSON or YAML text."""
        await self._call("SM.DEFINE", machine, version, definition if isinstance(definition, str) else json.dumps(dict(definition)))

    async def create(
        self, machine: str, id: str | None = None, *, ctx: object = None, version: int | None = None, key: str | None = None
    ) -> str:
        """Returns the instance ID."""
        return (await self._change(key, "SM.CREATE", machine, *options(ID=id, VERSION=version, CTX=encode(ctx))))["instance_id"]

    async def get(self, id: str) -> Instance:
        return await self._call("SM.GET", id)

    async def apply(
        self,
        id: str,
        event: str,
        *,
        payload: object = None,
        if_state: str | None = None,
        if_offset: int | None = None,
        key: str | None = None,
    ) -> Transition:
        return await self._change(key, "SM.APPLY", id, event, *options(PAYLOAD=encode(payload), IFSTATE=if_state, IFOFFSET=if_offset))

    async def delete(self, id: str, *, key: str | None = None) -> None:
        await self._change(key, "SM.DELETE", id)

    async def watch(
        self, *, id: str | None = None, machine: str | None = None, start: int | str | None = None, stop: Flag | None = None
    ) -> AsyncIterator[MachineEvent]:
        """Returns an iterator of each event, from the offset or cursor `start` (0: the oldest) or from this call."""
        command = ("SM.WATCH", *options(ID=id, MACHINE=machine))

        async def events(offset: int | str) -> AsyncIterator[MachineEvent]:
            while reply := await self._transport.poll(*command, "FROM", offset, "BLOCK", POLL_MS, stop=stop):
                page = json.loads(reply)
                offset = page["next_offset"]
                for event in page["events"]:
                    yield event

        return events((await self._call(*command))["next_offset"] if start is None else start)

    async def _change(self, key: str | None, *command: Argument) -> Any:
        return await self._call(*command, *options(KEY=key), idempotent=bool(key))

    async def _call(self, *command: Argument, idempotent: bool = True) -> Any:
        return json.loads(await self._transport.call(*command, idempotent=idempotent))
