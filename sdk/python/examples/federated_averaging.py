"""Fits y = 3x to data that never leaves three worker processes. One is killed mid-round. Usage: federated_averaging.py URLS"""

import json
import multiprocessing
import queue
import random
import statistics
import sys
import threading
import uuid

from corewheel import Client, GroupEvent, Message


def worker(urls: str, name: str, index: int) -> None:
    rng = random.Random(index)
    samples = [(x := rng.uniform(-1, 1), 3 * x + rng.gauss(0, 0.05)) for _ in range(50 * (index + 1))]
    client = Client(urls)
    with client.group(name).join(f"worker-{index}", roles=["worker"], ttl_ms=5000) as me:
        for entries in client.keys.mirror(f"models/{name}", stop=me.lost):
            for entry in entries.values():
                step, weight = json.loads(entry.value)
                for _ in range(3):
                    weight -= statistics.fmean((weight * x - y) * x for x, y in samples)
                me.send(f"update.{step}", [weight, len(samples)], to="server", reliable=True)


def parameter_server(urls: str, name: str) -> None:
    client = Client(urls)
    group = client.group(name)
    inbox: queue.Queue[Message | GroupEvent] = queue.Queue()
    alive: set[str] = set()
    updates: dict[str, dict[str, list[float]]] = {}

    def forward_events() -> None:
        for event in group.events():
            inbox.put(event)

    def receive() -> None:
        match inbox.get():
            case Message(_, sender, topic, data):
                updates.setdefault(topic, {})[sender] = data
            case GroupEvent(kind, member) if member and "worker" in member.roles:
                (alive.add if kind == "join" else alive.discard)(member.id)

    with group.join("server", topics=["update.*"], on_message=inbox.put) as me, me.campaign() as leadership:
        threading.Thread(target=forward_events, daemon=True).start()
        while len(alive) < len(workers):
            receive()
        weight = 0.0
        for step in range(6):
            if step == 2:
                workers[0].kill()
            if not client.keys.transact([leadership.guard], {f"models/{name}": json.dumps([step, weight])}):
                sys.exit("no longer the leader")
            # A round ends when every worker has answered or left.
            answers = updates.setdefault(f"update.{step}", {})
            while alive - answers.keys():
                receive()
            weight = sum(local * count for local, count in answers.values()) / sum(count for _, count in answers.values())
        print(f"y = {weight:.1f}x with {len(alive)} of {len(workers)} workers left")


if __name__ == "__main__":
    arguments = (sys.argv[1], f"training-{uuid.uuid4()}")
    workers = [multiprocessing.Process(target=worker, args=(*arguments, index), daemon=True) for index in range(3)]
    for process in workers:
        process.start()
    parameter_server(*arguments)
