"""The fixtures of versions 2 to 5 open whole, a version 1 directory is upgraded, and a later version is refused unchanged."""

import json
import subprocess
from pathlib import Path

from e2e.released import CI, check_directory, check_services
from judge.commands import run_script
from judge.program import COREWHEEL, durable_server
from judge.suite import run_functions, temporary_directory, with_fixture

HEADER_COPIES = (0, 2048)
VERSION_OFFSET = 8
CRC_OFFSET = 84


def unpack(fixture: str, root: Path) -> None:
    subprocess.run(["tar", "-C", root, "-xf", CI / "fixtures" / fixture], check=True)


def data_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for pattern in ("node", "log/*", "snap/*/*") for path in directory.glob(pattern)}


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 * (crc & 1))
    return crc ^ 0xFFFFFFFF


def later_versions_open(root: Path) -> None:
    for version in (2, 3):
        (root / str(version)).mkdir()
        fixture_opens(root / str(version), version)
    check_services(CI / "fixtures/formats/v4.tar.xz", root)


def fixture_opens(root: Path, version: int) -> None:
    unpack(f"formats/v{version}.tar.xz", root)
    expected = json.loads((root / "expected.json").read_text())
    for name, flags in [("plain", []), ("encrypted", ["--encryption-key-file", str(root / "test-key")])]:
        assert {data[VERSION_OFFSET] for data in data_files(root / name).values()} == {version}
        check_directory(root / name, expected, *flags)


def json_documents_open(root: Path) -> None:
    unpack("formats/v4-json.tar.xz", root)
    check_directory(root / "plain", json.loads((root / "expected.json").read_text()), has_namespace=False)


def plugins_and_imports_open(root: Path) -> None:
    unpack("formats/v4-plugins.tar.xz", root)
    with durable_server(root / "plain", 3) as server, server.client() as client:
        run_script(server, "FCALL hit 1 key => 1; FCALL_RO seven 0 => 7; SELECT 1; KV.PUT key value => IMPORTING; KV.IMPORT END => 2")
        leased = [b"/b", b"2", 3, 3, 1, 77]
        for database, entries in enumerate([[[b"/a", b"3", 2, 4, 2, 0], leased], [leased, [b"/c", b"4", 5, 5, 1, 0]]]):
            client.call("SELECT", database)
            assert client.call("KV.RANGE", "/", "TO", "0")[3] == entries


def incremental_snapshots_open(root: Path) -> None:
    unpack("formats/v5.tar.xz", root)
    expected = json.loads((root / "expected.json").read_text())
    for name, flags in [("plain", []), ("encrypted", ["--encryption-key-file", str(root / "test-key"), "--disk-limit", "64mb"])]:
        assert list((root / name).glob("snap/*/*.spill"))
        check_directory(root / name, expected, *flags, has_namespace=False)


def version_1_is_upgraded(root: Path) -> None:
    unpack("released/0.1.0/data.tar.xz", root)
    directory = root / "plain"
    before = data_files(directory)
    subprocess.run([COREWHEEL, "check", directory], capture_output=True, check=True)
    assert data_files(directory) == before
    with durable_server(directory, 2) as server:
        run_script(server, "SET k v; SAVE")
    written = {path: data[VERSION_OFFSET] for path, data in data_files(directory).items() if data != before.get(path)}
    assert written.pop(directory / "node") == 6 and set(written.values()) == {3}, written


def a_later_version_is_refused(root: Path) -> None:
    unpack("formats/v2.tar.xz", root)
    directory = root / "plain"
    node = bytearray((directory / "node").read_bytes())
    node[VERSION_OFFSET] = 99
    fields = bytes(node[:CRC_OFFSET])
    for start in HEADER_COPIES:
        node[start : start + CRC_OFFSET + 4] = fields + crc32c(fields).to_bytes(4, "little")
    (directory / "node").write_bytes(node)
    before = data_files(directory)
    for command in ("check", "repair --truncate", "server --port 0 --http-port off --grpc-port off --dir"):
        done = subprocess.run([COREWHEEL, *command.split(), directory], capture_output=True, text=True, check=False, timeout=60)
        assert done.returncode != 0 and "unsupported format version 99" in done.stdout + done.stderr, done
        assert data_files(directory) == before


if __name__ == "__main__":
    cases = [
        later_versions_open,
        json_documents_open,
        plugins_and_imports_open,
        incremental_snapshots_open,
        version_1_is_upgraded,
        a_later_version_is_refused,
    ]
    run_functions(with_fixture(temporary_directory, cases))
