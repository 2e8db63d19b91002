"""The order in which a client tries its nodes. docs/sdks.md describes the rule, which all SDKs share."""

import re
from collections.abc import Sequence
from urllib.parse import parse_qs, urlsplit


class NodeOrder:
    """The caller serializes `succeeded` and `failed`."""

    def __init__(self, urls: Sequence[str]) -> None:
        self._priorities = [parse_priority(url) for url in urls]
        self._untried: list[int] = []
        # The index of the URL to use.
        self.current = self._priorities.index(max(self._priorities))
        # Counts the changes of node, so that concurrent failures on one node cause only one.
        self.generation = 0

    def succeeded(self, generation: int) -> None:
        if generation == self.generation:
            self._untried.clear()

    def failed(self, generation: int) -> bool:
        """Returns whether this failure started a new generation."""
        if generation != self.generation:
            return False
        if not self._untried:
            others = [*range(self.current + 1, len(self._priorities)), *range(self.current)]
            self._untried = [*sorted(others, key=lambda index: -self._priorities[index]), self.current]
        self.current = self._untried.pop(0)
        self.generation += 1
        return True


def parse_priority(url: str) -> int:
    text = parse_qs(urlsplit(url.strip()).query, keep_blank_values=True).get("priority", ["0"])[0]
    if not re.fullmatch("-?[0-9]{1,9}", text):
        raise ValueError(f"node priority {text!r} is not an integer of up to 9 digits")
    return int(text)
