"""Counts the database queries of 50 simultaneous requests, with and without the cache. Usage: product_cache.py URLS"""

import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from corewheel import Client

client = Client(sys.argv[1])
prices = {7: 30}
queries: list[int] = []


def query_price(product: int) -> int:
    """Stands for a slow database query."""
    queries.append(product)
    time.sleep(0.1)
    return prices[product]


@client.cache.cached(ttl_ms=60_000, tags=lambda product: [f"product:{product}"])
def cached_price(product: int) -> int:
    return query_price(product)


def serve(title: str, price_of: Callable[[int], int]) -> None:
    queries.clear()
    with ThreadPoolExecutor(50) as pool:
        [price] = set(pool.map(price_of, [7] * 50))
    print(f"{title}: price {price}, queries {len(queries)}")


with client:
    serve("without the cache", query_price)
    serve("with the cache", cached_price)
    prices[7] = 25
    client.cache.invalidate(["product:7"])
    serve("after an update", cached_price)
    # The next run starts with the original price.
    client.cache.invalidate(["product:7"])
