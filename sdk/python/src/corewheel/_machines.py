"""State machines. A change is retried only if it has an idempotency `key`."""

import json
from collections.abc import Iterator, Mapping
from threading import Event
from typing import Any, NotRequired, TypedDict

from ._transport import POLL_MS, Argument, Transport, options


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

    def define(self, machine: str, version: int, definition: str | Mapping[str, object]) -> None:
        """`definition` is a mapping, or JSON or YAML text."""
        self._call("SM.DEFINE", machine, version, definition if isinstance(definition, str) else json.dumps(dict(definition)))

    def create(self, machine: str, id: str | None = None, *, ctx: object = None, version: int | None = None, key: str | None = None) -> str:
        """Returns the instance ID."""
        return self._change(key, "SM.CREATE", machine, *options(ID=id, VERSION=version, CTX=encode(ctx)))["instance_id"]

    def get(self, id: str) -> Instance:
        return self._call("SM.GET", id)

    def apply(
        self,
        id: str,
        event: str,
        *,
        payload: object = None,
        if_state: str | None = None,
        if_offset: int | None = None,
        key: str | None = None,
    ) -> Transition:
        return self._change(key, "SM.APPLY", id, event, *options(PAYLOAD=encode(payload), IFSTATE=if_state, IFOFFSET=if_offset))

    def delete(self, id: str, *, key: str | None = None) -> None:
        self._change(key, "SM.DELETE", id)

    def watch(
        self, *, id: str | None = None, machine: str | None = None, start: int | str | None = None, stop: Event | None = None
    ) -> Iterator[MachineEvent]:
        """Yields each event once, from the offset or cursor `start` (0: the oldest) or from this call."""
        command = ("SM.WATCH", *options(ID=id, MACHINE=machine))

        def events(offset: int | str) -> Iterator[MachineEvent]:
            while reply := self._transport.poll(*command, "FROM", offset, "BLOCK", POLL_MS, stop=stop or Event()):
                page = json.loads(reply)
                offset = page["next_offset"]
                yield from page["events"]

        return events(self._call(*command)["next_offset"] if start is None else start)

    def _change(self, key: str | None, *command: Argument) -> Any:
        return self._call(*command, *options(KEY=key), idempotent=bool(key))

    def _call(self, *command: Argument, idempotent: bool = True) -> Any:
        return json.loads(self._transport.call(*command, idempotent=idempotent))
