"""Writes distinct keys through any ready member, and checks that every acknowledged one can be read."""

import itertools
import random
import threading

from judge.threads import CheckedThread
from kubernetes.case import Case

BATCH_KEYS = 500


class Workload(CheckedThread):
    def __init__(self, case: Case, password: str) -> None:
        super().__init__(target=self._write_until_stopped, daemon=True)
        self.case, self.password = case, password
        self.acknowledged: list[int] = []
        self._stopping = threading.Event()
        self.start()
        case.addCleanup(self.stop)

    def _write_until_stopped(self) -> None:
        for number in itertools.count():
            if self._stopping.wait(0.03):
                return
            pods = [pod for pod in self.case.members() if pod.is_ready]
            if pods and random.choice(pods).request("PUT", f"/v1/keys/key:{number}", number, self.password)[0] // 100 == 2:
                self.acknowledged.append(number)

    def stop(self) -> None:
        self._stopping.set()
        self.join()

    def check(self) -> list[int]:
        """Waits for further writes, and returns all that it verified."""
        count = len(self.acknowledged) + 30
        self.case.wait("writes to succeed", lambda: len(self.acknowledged) >= count)
        numbers = list(self.acknowledged)
        self.case.assertEqual(self.missing(numbers), [])
        return numbers

    def missing(self, numbers: list[int]) -> list[int]:
        results = []
        reader = next(pod for pod in self.case.members() if pod.is_ready)
        for start in range(0, len(numbers), BATCH_KEYS):
            operations = [{"op": "get", "key": f"key:{number}"} for number in numbers[start : start + BATCH_KEYS]]
            status, reply = reader.request("POST", "/v1/batch", {"operations": operations}, self.password)
            assert status == 200, reply
            results += reply["results"]
        return [number for number, result in zip(numbers, results, strict=True) if result.get("value") != str(number)]
