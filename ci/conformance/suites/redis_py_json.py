"""The JSON tests of a current redis-py, in RESP2 and RESP3. No reference server has JSON, so every test that needs a server counts."""

from conformance.suites import redis_py
from judge.known_failures import Run

VERSION = "8.2.1"
SHA256 = "5006c60d5f9d2e907cd8e6c6c86353cac4e98373a3325f12bbfca8d160c5f9c7"
NEEDS = [*redis_py.NEEDS, "ujson==6.1.0"]
HAS_REFERENCE = False

AREAS = [f"{file} RESP{protocol}" for protocol in (2, 3) for file in ("test_json", "test_asyncio/test_json")]


def fetch(home: str) -> str:
    return redis_py.fetch(home, VERSION, SHA256, NEEDS)


def run(folder: str, port: int, area: str) -> Run:
    return redis_py.run(folder, port, area, ["--redis-mod-url", f"redis://127.0.0.1:{port}", "-o", "filterwarnings="])
