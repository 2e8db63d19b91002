"""An order saga. A state machine records the progress, so a retried job resumes where the last attempt ended. Usage: order_saga.py URLS"""

import sys
import threading
import uuid

from corewheel import Attempt, Client

SAGA = """
states: [reserving, charging, releasing, confirmed, cancelled]
initial: reserving
final: [confirmed, cancelled]
retention: 1h
transitions:
  - {from: reserving, event: DONE, to: charging}
  - {from: charging, event: DONE, to: confirmed}
  - {from: charging, event: DECLINED, to: releasing}
  - {from: releasing, event: DONE, to: cancelled}
"""
client = Client(sys.argv[1])
queue = client.queue("order-sagas")


def run_saga(job: Attempt) -> str:
    """A step may run twice, so each is idempotent."""
    id = client.machines.create("order-saga", ctx={"total": int(job.payload)}, key=f"order-saga-{job.id}")
    while not job.lost.is_set():
        order, event = client.machines.get(id), "DONE"
        match order["state"]:
            case "reserving":
                client.keys.put(f"reservations/{job.id}", "1")
            case "charging" if job.attempt == 1:
                raise TimeoutError("simulated outage of the payment provider")
            case "charging":
                event = "DONE" if order["ctx"]["total"] <= 100 else "DECLINED"
            case "releasing":
                client.keys.delete(f"reservations/{job.id}")
            case outcome:
                return outcome
        client.machines.apply(id, event, if_state=order["state"], key=order["state"])
    raise InterruptedError("the job's lease was lost")


client.machines.define("order-saga", 1, SAGA)
stop = threading.Event()
worker = threading.Thread(target=lambda: queue.work(run_saga, stop=stop))
worker.start()
try:
    for total in (40, 900):
        job = queue.get(queue.add(str(total), key=str(uuid.uuid4()), backoff_ms=50), wait_ms=None)
        assert job and job.result, job
        stock = "reserved" if client.keys.get(f"reservations/{job.id}") else "released"
        print(f"order of {total}: {job.result.decode()}, stock {stock}")
finally:
    stop.set()
    worker.join()
