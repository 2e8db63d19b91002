"""Schemathesis hooks for the routes that wait or stream."""

from typing import Any

import schemathesis  # type: ignore[import-not-found]

EVENT = {"type": "object", "required": ["event", "data"], "properties": {"event": {"enum": ["batch", "error"]}}}


@schemathesis.hook
def before_load_schema(_context: object, document: dict[str, Any]) -> None:
    """The document declares a whole event stream as a string, but Schemathesis checks each parsed event against the schema."""
    for path in ("/v1/messages", "/v1/monitor"):
        stream = document["paths"][path]["get"]["responses"]["200"]["content"]["text/event-stream"]
        assert stream["schema"] == {"type": "string"}, stream
        stream["schema"] = EVENT


@schemathesis.hook
def before_call(_context: object, case: Any, _kwargs: object) -> None:
    """Shortens long polls, one of which would otherwise outlast the whole fuzzing run."""
    # Invalid values must stay invalid. Locks and elections reject a long wait; the other routes cap it.
    longest = 50_000 if case.path.startswith(("/v1/locks", "/v1/elections")) else 2**64 - 1
    for fields in (case.query, case.body):
        wait = fields.get("wait_ms") if hasattr(fields, "get") else None
        if str(wait).isascii() and str(wait).isdigit() and 1 < int(str(wait)) <= longest:
            fields["wait_ms"] = "1" if isinstance(wait, str) else 1
