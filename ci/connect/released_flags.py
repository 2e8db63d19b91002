"""`corewheel connect` has the flags of every release in ci/fixtures/released."""

import unittest

from e2e.released import RELEASES, current_flags, is_connector_flag
from judge.suite import run_classes


class ReleasedFlags(unittest.TestCase):
    def test_none_is_missing(self) -> None:
        names = {name for surface in RELEASES.glob("*/surface.txt") for name in surface.read_text().splitlines()}
        released = set(filter(is_connector_flag, names))
        self.assertTrue(released)
        self.assertEqual(released - current_flags(released), set())


if __name__ == "__main__":
    run_classes()
