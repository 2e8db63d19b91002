"""The cache key and tags of a function call. A key is the same in every process, so it cannot rely on `hash` or a default `repr`."""

import dataclasses
import hashlib
import inspect
import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

Tags = Iterable[str] | Callable[..., Iterable[str]]
TEXT_TYPES = (type(None), bool, int, float, str, Decimal, UUID, date, timedelta)


class CallKeys:
    def __init__(self, function: Callable[..., object], name: str | None, key: Callable[..., object] | None, tags: Tags) -> None:
        self._name = default_name(function) if name is None else name
        self._signature = inspect.signature(function)
        self._key = key
        self._tags = tags if callable(tags) else tag_list(tags)

    def of(self, args: Sequence[object], kwargs: Mapping[str, object]) -> tuple[str, Iterable[str]]:
        # Binding gives `f(1)` and `f(id=1)` the same key.
        call = self._signature.bind(*args, **kwargs)
        call.apply_defaults()
        identity = self._key(*call.args, **call.kwargs) if self._key else dict(call.arguments)
        digest = hashlib.sha256(json.dumps(canonical(identity)).encode()).hexdigest()
        tags = self._tags(*call.args, **call.kwargs) if callable(self._tags) else self._tags
        return f"{self._name}:{digest[:32]}", tags


def tag_list(tags: Iterable[str]) -> list[str]:
    if isinstance(tags, str | bytes):
        raise TypeError("expected a list of tags, not one string")
    return list(tags)


def default_name(function: Callable[..., object]) -> str:
    name = getattr(function, "__qualname__", None)
    # Closures, lambdas and bound methods can share a name and still compute different values.
    if name is None or "<" in name or inspect.ismethod(function):
        raise TypeError(f"{function!r} has no unique name; pass name=")
    return f"{function.__module__}.{name}"


def canonical(value: Any) -> list[object]:
    """A JSON form that includes the type. Subclasses of the built-in types are refused, because they may have further state."""
    kind = type(value)
    content: object
    if kind in TEXT_TYPES:
        content = str(value)
    elif kind is bytes:
        content = value.hex()
    elif kind in (datetime, time):
        content = [value.isoformat(), value.tzname()]
    elif kind in (list, tuple):
        content = [canonical(item) for item in value]
    elif kind in (set, frozenset):
        content = sorted(map(canonical, value), key=json.dumps)
    elif kind is dict:
        content = sorted(map(canonical, value.items()), key=json.dumps)
    elif isinstance(value, Enum):
        content = canonical(value.value)
    elif "__dataclass_fields__" in vars(kind):
        content = canonical({field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
    else:
        raise TypeError(f"a {kind.__qualname__} has no stable cache key; pass key= with a function of the arguments")
    return [f"{kind.__module__}.{kind.__qualname__}", content]
