#!/usr/bin/env python3
"""Runs what the documentation shows, so that it cannot go stale.

    python3 ci/conformance/snippets.py

A fenced block that follows a line `<!-- run: server -->` runs with a fresh server's port in `PORT` and that
of its HTTP in `HTTP_PORT`; one that follows `<!-- run -->` runs without. A server's HTTP is there when a block begins. `sh` blocks run under `bash -e`, `python` blocks with the clients' interpreter. Blocks without a mark are not run.
"""

import argparse
import os
import re
import socket
import subprocess
import sys
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge.server import Server

ROOT = os.path.abspath(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))
MARKED = re.compile(r"^<!-- run(?:: (?P<what>\w+))? -->\n```(?P<language>\w+)\n(?P<text>.*?)^```$", re.M | re.S)
SECONDS_MAX = 120
GATEWAY_SECONDS_MAX = 20


def documents():
    for folder, folders, files in os.walk(ROOT):
        folders[:] = [name for name in folders if name not in (".git", "target", "node_modules", "shared")]
        yield from (os.path.join(folder, name) for name in files if name.endswith(".md"))


def run(snippet, port, binaries):
    language, text = snippet["language"], snippet["text"]
    text = re.sub(r"(\$PWD/|\./)?target/release", lambda _: binaries, text)
    python = os.path.join(ROOT, "target", "conformance", "venv", "bin", "python")
    words = {"sh": ["bash", "-euo", "pipefail", "-c", text], "python": [python if os.path.exists(python) else sys.executable, "-c", text]}[language]
    environment = dict(os.environ, PORT=str(port), HTTP_PORT=str(port + 2000)) if port else dict(os.environ)
    environment["PATH"] = binaries + os.pathsep + environment["PATH"]
    return subprocess.run(words, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)


def wait_for_http(server):
    """The gateway is a process of its own, and begins a moment after the server."""
    end = time.monotonic() + GATEWAY_SECONDS_MAX
    while True:
        try:
            socket.create_connection(("127.0.0.1", server.port + 2000), timeout=1).close()
            return
        except OSError:
            if time.monotonic() > end:
                raise
            time.sleep(0.02)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", default=os.path.join(ROOT, "target", "release", "corewheel") + " server")
    options = parser.parse_args()
    binaries = os.path.dirname(os.path.abspath(options.server.split()[0]))
    count = failed = 0
    for path in sorted(documents()):
        with open(path, encoding="utf-8") as file:
            text = file.read()
        for match in MARKED.finditer(text):
            count += 1
            where = f"{os.path.relpath(path, ROOT)}:{text[:match.start()].count(chr(10)) + 2}"
            if match["what"] == "server":
                with Server(options.server) as server:
                    wait_for_http(server)
                    done = run(match, server.port, binaries)
            else:
                done = run(match, None, binaries)
            if done.returncode:
                failed += 1
                print(f"FAIL  {where} ended with {done.returncode}\n{match['text']}\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
            else:
                print(f"pass  {where}")
    print(f"snippets: {count - failed} of {count} run")
    return 1 if failed or not count else 0


if __name__ == "__main__":
    sys.exit(main())
