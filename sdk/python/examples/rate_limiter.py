"""A fixed-window rate limiter that any number of processes can share. Usage: rate_limiter.py URLS"""

import sys
import uuid
from concurrent.futures import ThreadPoolExecutor

from corewheel import Client, CorewheelError


def allow(client: Client, user: str, limit: int = 5, window_ms: int = 60_000) -> bool:
    try:
        client.keys.increment(f"rate/{user}", max=limit, ttl_ms=window_ms)
    except CorewheelError as error:
        if error.code != "BOUNDS":
            raise
        return False
    return True


with Client(sys.argv[1]) as client, ThreadPoolExecutor(8) as pool:
    requests = [f"user-{uuid.uuid4()}"] * 20
    print(f"allowed {sum(pool.map(lambda user: allow(client, user), requests))} of {len(requests)}")
