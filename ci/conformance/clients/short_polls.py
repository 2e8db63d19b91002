"""A Schemathesis hook that shortens long polls, one of which would otherwise outlast the whole fuzzing run."""

from typing import Any

import schemathesis  # type: ignore[import-not-found]


@schemathesis.hook
def before_call(_context: object, case: Any, _kwargs: object) -> None:
    # Invalid values must stay invalid. Locks and elections reject a long wait; the other routes cap it.
    longest = 50_000 if case.path.startswith(("/v1/locks", "/v1/elections")) else 2**64 - 1
    for fields in (case.query, case.body):
        wait = fields.get("wait_ms") if hasattr(fields, "get") else None
        if str(wait).isascii() and str(wait).isdigit() and 1 < int(str(wait)) <= longest:
            fields["wait_ms"] = "1" if isinstance(wait, str) else 1
