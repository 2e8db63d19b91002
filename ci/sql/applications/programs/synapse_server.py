"""Synapse creates its schema and starts. A client registers, creates a room, sends a message and reads it back."""

import json
import os
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

from judge.replica_set import LOOPBACK, reserve_ports

PORT = reserve_ports()
CONFIG = {
    "server_name": "localhost",
    "report_stats": False,
    "listeners": [{"port": PORT, "bind_addresses": [LOOPBACK], "type": "http", "resources": [{"names": ["client"]}]}],
    "database": {"name": "psycopg2", "args": {"dbname": os.environ["PGDATABASE"]}},
    "signing_key_path": "signing.key",
    "macaroon_secret_key": "only for this test",
    "enable_registration": True,
    "enable_registration_without_verification": True,
    "trusted_key_servers": [],
    "federation_domain_whitelist": [],
}
SERVER = [sys.executable, "-m", "synapse.app.homeserver", "-c", "homeserver.yaml"]


def call(method: str, path: str, body: object = None, token: str = "") -> Any:
    data, headers = None if body is None else json.dumps(body).encode(), {"Authorization": f"Bearer {token}"} if token else {}
    request = urllib.request.Request(f"http://{LOOPBACK}:{PORT}/_matrix/client/{path}", data, headers, method=method)
    with urllib.request.urlopen(request) as reply:
        return json.load(reply)


def converse() -> None:
    token = call("POST", "v3/register", {"username": "one", "password": "secret", "auth": {"type": "m.login.dummy"}})["access_token"]
    room = call("POST", "v3/createRoom", {"name": "Harbour"}, token)["room_id"]
    call("PUT", f"v3/rooms/{room}/send/m.room.message/1", {"msgtype": "m.text", "body": "boats are leaving"}, token)
    print(call("GET", "v3/sync", token=token)["rooms"]["join"][room]["timeline"]["events"][-1]["content"])
    found = call("POST", "v3/search", {"search_categories": {"room_events": {"search_term": "boat"}}}, token)
    print(found["search_categories"]["room_events"]["count"])


Path("homeserver.yaml").write_text(json.dumps(CONFIG))
subprocess.run([*SERVER, "--generate-keys"], check=True, stdout=subprocess.DEVNULL)
with Path("log").open("w") as log, subprocess.Popen(SERVER, stdout=log, stderr=log) as server:
    try:
        while server.poll() is None and "Synapse now listening" not in Path("log").read_text():
            time.sleep(0.2)
        converse()
    finally:
        server.kill()
        lines = Path("log").read_text().splitlines()
        print(*sorted({line for line in lines if line.startswith("psycopg2.") and "SerializationFailure" not in line}), sep="\n")
        print(*lines[-20:], sep="\n", file=sys.stderr)
