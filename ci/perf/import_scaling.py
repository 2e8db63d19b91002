"""Measures the time and peak memory of `corewheel import` at several key counts. Per-key figures should stay flat.

    PYTHONPATH=ci python3 ci/perf/import_scaling.py --program target/release/corewheel 1000000 10000000

Keys have 16 bytes and values 32; every fourth key has an expiry time. The time includes verification.
"""

import argparse
import contextlib
import subprocess
import tempfile
import time
from pathlib import Path

from judge.resp import encode
from judge.server import Server, status_bytes

# The bytes before and after the records. A zero RDB checksum means "not computed".
FRAMES = {"rdb": (b"REDIS0009\xfe\x00", b"\xff" + bytes(8)), "aof": (b"", b""), "csv": (b"key,value,expires_at_ms\n", b""),
          "jsonl": (b"", b"")}
MIB = 1 << 20


def record(form: str, number: int, expiry: int | None) -> bytes:
    key, value = b"key:%012d" % number, b"v%031d" % number
    if form == "rdb":
        return (b"\xfc" + expiry.to_bytes(8, "little") if expiry else b"") + b"\x00\x10" + key + b"\x20" + value
    if form == "aof":
        return bytes(encode(["SET", key, value, *(["PXAT", expiry] if expiry else [])]))
    text = b"%d" % expiry if expiry else b""
    if form == "csv":
        return b"%b,%b,%b\n" % (key, value, text)
    return b'{"key":"%b","value":"%b","expires_at_ms":%b}\n' % (key, value, text or b"null")


def generate(path: Path, form: str, count: int) -> None:
    tomorrow = int(time.time() + 86400) * 1000
    with path.open("wb") as file:
        file.write(FRAMES[form][0])
        file.writelines(record(form, number, None if number % 4 else tomorrow) for number in range(count))
        file.write(FRAMES[form][1])


def measure(program: str, path: Path, count: int) -> str:
    with Server([program, "server"]) as server, server.client() as client:
        idle, peak, started = server.rss_bytes(), 0, time.monotonic()
        with subprocess.Popen([program, "import", path, "--to", f"127.0.0.1:{server.port}", "--quiet"], stdout=subprocess.DEVNULL) as tool:
            # ru_maxrss would include this interpreter's memory from before exec.
            while tool.poll() is None:
                with contextlib.suppress(KeyError):  # An exited process has no VmHWM.
                    peak = status_bytes(tool.pid, "VmHWM")
                time.sleep(0.01)
        seconds = time.monotonic() - started
        if tool.returncode != 0 or client.call("DBSIZE") != count:
            raise SystemExit(f"{path.name}: exit code {tool.returncode}, {client.call('DBSIZE')} of {count} keys")
        used = server.rss_peak_bytes()
        return f"{seconds:.2f} | {seconds / count * 1e6:.2f} | {peak / MIB:.0f} | {used / MIB:.0f} | {(used - idle) / count:.0f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", default="target/release/corewheel")
    parser.add_argument("--format", action="append", choices=FRAMES, help="repeatable; default: all")
    parser.add_argument("counts", nargs="+", type=int)
    options = parser.parse_args()
    print("| Format | Keys | Seconds | µs/key | Importer peak MiB | Server peak MiB | Server bytes/key |\n" + "| --- " * 7 + "|")
    for form in options.format or FRAMES:
        for count in options.counts:
            with tempfile.TemporaryDirectory() as folder:
                path = Path(folder, f"keys.{form}")
                generate(path, form, count)
                print(f"| {form} | {count:,} | {measure(options.program, path, count)} |", flush=True)


if __name__ == "__main__":
    main()
