"""Small real programs on clients and frameworks that people use, each the way its documentation shows it.

A program is an area. It gets the port in `PORT`, and prints `ok NAME` or `not ok NAME: why` for everything it tries.
"""

import os
import re
import shutil
import subprocess
import sys

from judge import suite_output
from judge.known_failures import Run

VERSION = 2
SECONDS_MAX = 90
HERE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "programs")

# Django 6 needs Python 3.12, and Debian 12 has 3.11.
# With redis-py 8.2, an RQ worker often takes 60 s to stop, also on Redis: stopping the pub/sub thread now waits for its timeout.
PYTHON = ["celery[redis]==5.7.0", "django==5.2.20", "redis==8.1.0", "rq==3.1.0"]
PACKAGES = {"sidekiq": "ruby-sidekiq", "php": "php-cli php-redis"}
AREAS = {
    "ioredis": "node ioredis.mjs", "node-redis": "node node_redis.mjs", "BullMQ": "node bullmq.mjs", "Django cache": "python django_cache.py",
    "Celery": "python celery_tasks.py", "RQ": "python rq_jobs.py", "Sidekiq": "ruby sidekiq_jobs.rb", "phpredis": "php phpredis.php",
}


def fetch(home):
    """Installs the clients under `home`, and the languages on this machine where they are missing."""
    shutil.copytree(HERE, home, dirs_exist_ok=True)
    subprocess.run(["npm", "install", "--silent", "--no-audit", "--no-fund"], cwd=home, check=True)
    if not os.path.exists(f"{home}/venv/bin/pip"):
        subprocess.run([sys.executable, "-m", "venv", f"{home}/venv"], check=True)
    subprocess.run([f"{home}/venv/bin/python", "-m", "pip", "install", "--quiet", *PYTHON], check=True)
    missing = [package for program, packages in PACKAGES.items() if shutil.which(program) is None for package in packages.split()]
    if missing:
        subprocess.run(["apt-get", "-qq", "install", "-y", "--no-install-recommends", *missing], check=True, stdout=subprocess.DEVNULL)
    return home


def run(folder, port, area):
    """What the program tried: by name whether it went well, and if not why."""
    command = AREAS[area].replace("python ", "venv/bin/python ").split()
    env = {**os.environ, "PORT": str(port)}
    output = suite_output.capture(command, folder, env, SECONDS_MAX)
    found = Run(interruption=None if output.status == 0 else output.describe_end())
    for kind, name, why in re.findall(r"^(ok|not ok) ([^:\n]+)(?:: (.*))?$", output.text, re.MULTILINE):
        if kind == "ok":
            found.record_pass(name)
        else:
            found.record_failure(name, why)
    return found
