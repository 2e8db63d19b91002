"""`corewheel connect` has the flags of the last release in ci/fixtures/released."""

import unittest

from e2e.released import SURFACE, current_flags, is_connector_flag
from judge.suite import run_classes


class ReleasedFlags(unittest.TestCase):
    def test_none_is_missing(self) -> None:
        released = set(filter(is_connector_flag, SURFACE.read_text().splitlines()))
        self.assertTrue(released)
        self.assertEqual(released - current_flags(released), set())


if __name__ == "__main__":
    run_classes()
