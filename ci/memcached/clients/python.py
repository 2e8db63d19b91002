"""Uses pymemcache, or pylibmc with the text or the binary protocol. See ../libraries.py."""

import importlib
import sys
from typing import Any


def connect(port: str, protocol: str, password: str | None = None) -> Any:
    if protocol == "pymemcache":
        serde = importlib.import_module("pymemcache.serde").pickle_serde
        return importlib.import_module("pymemcache").Client(("127.0.0.1", int(port)), serde=serde, default_noreply=False)
    login = {"username": "default", "password": password} if password else {}
    pylibmc = importlib.import_module("pylibmc")
    return pylibmc.Client([f"127.0.0.1:{port}"], binary=protocol == "binary", behaviors={"cas": True}, **login)


client = connect(*sys.argv[1:])
client.flush_all()
values = {f"key:{number}": {"number": number, "text": "é" * number} for number in range(300)}
assert not client.set_multi(values, 60)
assert client.get_multi([*values, "missing"]) == values
assert client.add("count", 1) and not client.add("count", 2)
assert (client.incr("count", 9), client.decr("count", 3), client.get("count")) == (10, 7, 7)
_, token = client.gets("count")
assert client.cas("count", b"text", token) and not client.cas("count", b"other", token)
assert client.append("count", b">") and client.prepend("count", b"<") and client.get("count") == b"<text>"
assert client.touch("count", 60) and client.delete("count") and client.get("count") is None
assert client.set("large", b"x" * 900_000) and len(client.get("large")) == 900_000
statistics = client.stats() if sys.argv[2] == "pymemcache" else client.get_stats()[0][1]
assert int(statistics.get(b"curr_items") or statistics["curr_items"]) == len(values) + 1
print("ok")
