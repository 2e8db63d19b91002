"""redis-py's Sentinel support against a server on $PORT that answers as its own Sentinel.

    PORT=6379 python ci/conformance/clients/sentinel.py
"""

import os

import redis
from redis.sentinel import MasterNotFoundError, Sentinel

PORT = int(os.environ["PORT"])


def main():
    redis.Redis(port=PORT).config_set("sentinel-master-name", "mymaster")
    for protocol in (2, 3):
        sentinel = Sentinel([("127.0.0.1", PORT)], socket_timeout=60, protocol=protocol, sentinel_kwargs={"protocol": protocol})
        assert sentinel.discover_master("mymaster") == ("127.0.0.1", PORT), sentinel.discover_master("mymaster")
        assert sentinel.discover_slaves("mymaster") == []
        master = sentinel.master_for("mymaster", decode_responses=True)
        assert master.set("sentinel", "found") and master.get("sentinel") == "found"
        # Without replicas the leader is read from.
        assert sentinel.slave_for("mymaster", decode_responses=True).get("sentinel") == "found"
        try:
            sentinel.discover_master("another")
            raise AssertionError("there is only one leader")
        except MasterNotFoundError:
            pass
        asked = redis.Redis(port=PORT, protocol=protocol, decode_responses=True)
        assert asked.sentinel_get_master_addr_by_name("mymaster") == ("127.0.0.1", PORT)
        state = asked.sentinel_master("mymaster")
        assert state["is_master"] and not state["is_sdown"] and int(state["num-slaves"]) == 0, state
        assert asked.sentinel_sentinels("mymaster") == [] and asked.sentinel_slaves("mymaster") == []
        asked.sentinel_ckquorum("mymaster")
    print("sentinel: redis-py finds the leader")


main()
