"""Who may use which route and method of the gateway: what `engine/tests/whole/matrix.table` is for commands."""

ROLES = ("admin", "operator", "read-write", "read-only")
EVERYBODY = ROLES + ("a stranger",)
WHO_WRITES, WHO_READS, WHO_RUNS = ("admin", "read-write"), ("admin", "read-write", "read-only"), ("admin", "operator")

# May do everything, in another namespace than the one that is asked about: allowed is what reaches no namespace.
OUTSIDE = "outside"

# Who may use which route, and what is sent to find out. A route that is in the description and not here fails.
ROUTES = {
    "GET /livez": (EVERYBODY, None),
    "GET /readyz": (EVERYBODY, None),
    "GET /metrics": (EVERYBODY, None),
    "GET /v1/keys": (WHO_READS, None),
    "GET /v1/keys/{key}": (WHO_READS, None),
    "PUT /v1/keys/{key}": (WHO_WRITES, b"x"),
    "DELETE /v1/keys/{key}": (WHO_WRITES, None),
    "POST /v1/counters/{key}": (WHO_WRITES, None),
    "POST /v1/batch": (WHO_WRITES, {"operations": [{"op": "set", "key": "a", "value": "1"}, {"op": "delete", "key": "a"}]}),
    "GET /v1/kv": (WHO_READS, None),
    "GET /v1/kv/{key}": (WHO_READS, None),
    "GET /v1/history": (WHO_READS, None),
    "GET /v1/history/{key}": (WHO_READS, None),
    "GET /v1/store": (WHO_READS, None),
    "GET /v1/watch": (WHO_READS, None),
    "GET /v1/leases": (WHO_READS, None),
    "GET /v1/leases/{id}": (WHO_READS, None),
    "GET /v1/locks": (WHO_READS, None),
    "GET /v1/locks/{name}": (WHO_READS, None),
    "GET /v1/elections/{name}": (WHO_READS, None),
    "PUT /v1/kv/{key}": (WHO_WRITES, b"1"),
    "DELETE /v1/kv/{key}": (WHO_WRITES, None),
    "DELETE /v1/kv": (WHO_WRITES, None),
    "POST /v1/increments/{key}": (WHO_WRITES, None),
    "POST /v1/transactions": (WHO_WRITES, {"then": [{"op": "delete", "key": "a"}]}),
    "POST /v1/compactions": (WHO_WRITES, {"revision": 2}),
    "POST /v1/leases": (WHO_WRITES, {"ttl_ms": 1000}),
    "PUT /v1/leases/{id}": (WHO_WRITES, None),
    "DELETE /v1/leases/{id}": (WHO_WRITES, None),
    "POST /v1/locks/{name}": (WHO_WRITES, None),
    "DELETE /v1/locks/{name}": (WHO_WRITES, None),
    "POST /v1/elections/{name}": (WHO_WRITES, {"value": "v"}),
    "PUT /v1/elections/{name}": (WHO_WRITES, {"value": "v"}),
    "DELETE /v1/elections/{name}": (WHO_WRITES, None),
    "GET /v1/key-summaries": (WHO_READS, None),
    "GET /v1/values": (WHO_READS, None),
    "POST /v1/commands": (WHO_WRITES, {"command": ["SET", "a", "1"]}),
    "POST /v1/graph-layouts": ((*ROLES, OUTSIDE, "nobody"), {"nodes": ["a"], "edges": []}),
    "GET /v1/timeseries": ((*ROLES, OUTSIDE), None),
    "GET /v1/doctor": ((*WHO_RUNS, OUTSIDE), None),
    "GET /v1/settings": ((*WHO_RUNS, OUTSIDE), None),
    "GET /v1/status": ((*ROLES, OUTSIDE), None),
    "GET /v1/namespaces": (WHO_RUNS, None),
    "POST /v1/namespaces": (WHO_RUNS, {"name": "nobody"}),
    "GET /v1/namespaces/{namespace}": (WHO_RUNS, None),
    "PATCH /v1/namespaces/{namespace}": (WHO_RUNS, {"max-keys": "5"}),
    "DELETE /v1/namespaces/{namespace}": (("admin",), None),
    "POST /v1/erasures": (("admin",), {"prefix": "none"}),
    "GET /leaderz": (EVERYBODY, None),
    "GET /v1/cluster": ((*WHO_RUNS, OUTSIDE), None),
    "GET /v1/cluster/history": ((*WHO_RUNS, OUTSIDE), None),
    "POST /v1/cluster/transfer-leader": ((*WHO_RUNS, OUTSIDE), {}),
    "POST /v1/cluster/promote": ((*WHO_RUNS, OUTSIDE), {"member": "a"}),
    "POST /v1/cluster/remove": ((*WHO_RUNS, OUTSIDE), {"member": "a"}),
    "POST /v1/cluster/verify": ((*WHO_RUNS, OUTSIDE), None),
    "POST /v1/cluster/force-recover": (("admin", OUTSIDE), {}),
    "GET /v1/config": ((*WHO_RUNS, OUTSIDE), None),
    "PATCH /v1/config": ((*WHO_RUNS, OUTSIDE), {"timeout": "0"}),
    "GET /v1/users": ((*WHO_RUNS, OUTSIDE), None),
    "GET /v1/users/{name}": (("admin", OUTSIDE), None),
    "PUT /v1/users/{name}": (("admin", OUTSIDE), {"rules": ["off"]}),
    "PATCH /v1/users/{name}": (("admin", OUTSIDE), {"rules": ["off"]}),
    "DELETE /v1/users/{name}": (("admin", OUTSIDE), None),
    "GET /v1/clients": ((*WHO_RUNS, OUTSIDE), None),
    "DELETE /v1/clients/{id}": ((*WHO_RUNS, OUTSIDE), None),
    "GET /v1/bigkeys": (("admin",), None),
    "GET /v1/hotkeys": (("admin",), None),
    "GET /v1/slowlog": (("admin",), None),
    "DELETE /v1/slowlog": ((*WHO_RUNS, OUTSIDE), None),
    "GET /v1/snapshots": ((*ROLES, OUTSIDE), None),
    "POST /v1/snapshots": ((*WHO_RUNS, OUTSIDE), None),
    "GET /v1/backups": ((*WHO_RUNS, OUTSIDE), None),
    "POST /v1/backups": ((*WHO_RUNS, OUTSIDE), None),
    "POST /v1/backups/{id}/verify": ((*WHO_RUNS, OUTSIDE), None),
}

# Query strings that a path needs. The watch starts at a compacted revision, so that it ends at once.
QUERIES = {"/v1/kv": "?prefix=a", "/v1/locks/{name}": "?lease=1", "/v1/elections/{name}": "?lease=1", "/v1/watch": "?from=1"}
QUERIES["/v1/values"] = "?key=a"

# The same for the methods of `kvstore.v1.KVStore`.
METHODS = {
    "Get": (WHO_READS, {"key": "a"}),
    "Set": (WHO_WRITES, {"key": "a", "value": "1"}),
    "Delete": (WHO_WRITES, {"key": "a"}),
    "List": (WHO_READS, {}),
    "GetMany": (WHO_READS, {"keys": ["a"]}),
    "SetMany": (WHO_WRITES, {"items": [{"key": "a", "value": "1"}]}),
    "CompareAndSwap": (WHO_WRITES, {"key": "a", "value": "1"}),
}
