"""Expressions that generate test data."""


def noise(size: int, seed: str = "") -> str:
    """A `bytea` that takes its size in storage, because it cannot be compressed. The size is rounded down to a multiple of 64."""
    return f"(SELECT string_agg(sha512(('{seed}' || n)::bytea), '') FROM generate_series(1, {size // 64}) n)"
