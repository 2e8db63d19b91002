"""What Prometheus and Grafana make of a server: its metrics, the alerts and the dashboard that come with it.

    python3 ci/conformance/observed.py --server "target/release/corewheel server"

Prometheus is taken from the distribution's package, without installing it. It scrapes a server under a little load; then every query of the dashboard must
return a series, and every alert must load.
"""

import argparse
import glob
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request

ROOT = os.path.abspath(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))
sys.path.insert(0, os.path.join(ROOT, "ci"))

from judge.server import free_port  # noqa: E402

HOME = os.path.join(ROOT, "target", "conformance", "prometheus")
SERIES_SECONDS_MAX = 90


def fetch():
    """The package's files, once."""
    if not os.path.exists(os.path.join(HOME, "usr/bin/promtool")):
        os.makedirs(HOME, exist_ok=True)
        if subprocess.run(["apt-get", "download", "prometheus"], cwd=HOME, capture_output=True, check=False).returncode:
            subprocess.run(["apt-get", "-qq", "update"], check=True)
            subprocess.run(["apt-get", "download", "prometheus"], cwd=HOME, capture_output=True, check=True)
        subprocess.run(["dpkg", "-x", glob.glob(f"{HOME}/prometheus_*.deb")[0], HOME], check=True)
    return [os.path.join(HOME, "usr/bin", name) for name in ("prometheus", "promtool")]


def get(url):
    with urllib.request.urlopen(url, timeout=10) as answer:
        return answer.read().decode()


def until(what, ready, seconds=60):
    for _ in range(seconds * 10):
        try:
            if ready():
                return
        except OSError:
            pass
        time.sleep(0.1)
    sys.exit(f"observed: {what} does not come")


def queries():
    with open(os.path.join(ROOT, "packaging/observe/dashboard.json"), encoding="utf-8") as file:
        panels = json.load(file)["panels"]
    for panel in panels:
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"].replace("$job", "corewheel").replace("$instance", ".*").replace("$__rate_interval", "10s").replace("[30m]", "[10s]")


def judge(options, folder):
    prometheus, promtool = fetch()
    rules = os.path.join(ROOT, "packaging/observe/alerts.yaml")
    subprocess.run([promtool, "check", "rules", rules], check=True, capture_output=True)
    port = free_port(5)
    http, own = port + 1, port + 2
    words = [*options.server.split(), "--port", str(port), "--http-port", str(http), "--grpc-port", "off", "--cores", "0", "--dir", f"{folder}/data"]
    words += ["--peer-listen", f"127.0.0.1:{port + 3}", *(["--sql-port", str(port + 4)] if options.sql else [])]
    running = [subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)]
    try:
        until("the server", lambda: get(f"http://127.0.0.1:{http}/readyz"))
        config = os.path.join(folder, "prometheus.yaml")
        with open(config, "w", encoding="utf-8") as file:
            json.dump({
                "global": {"scrape_interval": "1s"},
                "rule_files": [rules],
                "scrape_configs": [{"job_name": "corewheel", "static_configs": [{"targets": [f"127.0.0.1:{http}"]}]}],
            }, file)
        flags = [f"--config.file={config}", f"--storage.tsdb.path={folder}/tsdb", f"--web.listen-address=127.0.0.1:{own}"]
        running.append(subprocess.Popen([prometheus, *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        load = "set a b\nget a\nget none\nlpush a c\n" * 50 + "kv.put a b\nsm.machines\njob.add q a\nft._list\n"
        asked = f"http://127.0.0.1:{own}/api/v1/query?query="
        until("a scrape", lambda: json.loads(get(asked + "corewheel_build_info"))["data"]["result"])
        empty = []
        for title, query in queries():
            if "corewheel_sql_" in query and not options.sql:
                print(f"observed: not checked without --sql: {title}")
            else:
                empty.append((title, query))
        count = len(empty)
        # A rate needs two scrapes under load, and Prometheus drops a scrape that takes over a second.
        end = time.monotonic() + SERIES_SECONDS_MAX
        while empty and time.monotonic() < end:
            subprocess.run(["redis-cli", "-p", str(port)], input=load, text=True, capture_output=True, check=True)
            time.sleep(1)
            empty = [(title, query) for title, query in empty if not json.loads(get(asked + urllib.parse.quote(query)))["data"]["result"]]
        checked = subprocess.run([promtool, "check", "metrics"], input=get(f"http://127.0.0.1:{http}/metrics"), text=True, capture_output=True, check=False)
        if checked.returncode or checked.stdout or checked.stderr:
            sys.exit(f"observed: promtool does not like the metrics\n{checked.stdout}{checked.stderr}")
        if empty:
            sys.exit("observed: queries of the dashboard without a series\n" + "\n".join(f"{title}: {query}" for title, query in empty))
        names = set(re.findall(r"corewheel_\w+", get(f"http://127.0.0.1:{http}/metrics")))
        print(f"observed: {len(names)} metrics accepted, {count} queries of the dashboard return series, alerts load")
    finally:
        for process in reversed(running):
            process.terminate()
            process.wait()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", default="target/release/corewheel server")
    parser.add_argument("--sql", action="store_true", help="also check the SQL panels, as `ci/full deployment` does; needs corewheel-sql")
    with tempfile.TemporaryDirectory() as folder:
        judge(parser.parse_args(), folder)


if __name__ == "__main__":
    main()
