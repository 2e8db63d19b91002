"""25 job workers for ci/sdk/suite.py. Prints the ID and token of each accepted acknowledgement."""

import os
import time

from corewheel import Attempt, Client


def handle(job: Attempt) -> str:
    os.write(1, f"start {job.id} {job.token}\n".encode())
    time.sleep(int(job.payload) / 1000)
    return str(job.token)


Client(os.environ["SDK_URLS"]).queue("load").work(
    handle, concurrency=25, lease_ms=4000, on_completed=lambda job: os.write(1, f"ack {job.id} {job.token}\n".encode())
)
