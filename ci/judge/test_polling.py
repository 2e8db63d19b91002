"""`wait_for` ignores only the errors that it is told to, and never a failed wait."""

import unittest
from unittest import mock

from judge.errors import Refused
from judge.polling import wait_for, wait_strictly


class WaitFor(unittest.TestCase):
    def test_returns_the_first_true_value(self) -> None:
        probe = mock.Mock(side_effect=[None, ConnectionRefusedError(), TimeoutError(), Refused(), 0, 7, 8])
        self.assertEqual(wait_for("a number", probe, interval_s=0), 7)

    def test_a_timeout_reports_the_last_result_and_the_details(self) -> None:
        probe = mock.Mock(side_effect=Refused("LOADING"))
        with self.assertRaisesRegex(TimeoutError, r"^timed out waiting for data; last result: Refused\('LOADING'\)\nthe log$"):
            wait_for("data", probe, 0, details=lambda: "the log")

    def test_other_errors_end_the_wait(self) -> None:
        self.assertRaises(AssertionError, wait_for, "data", mock.Mock(side_effect=[AssertionError(), True]))
        self.assertRaises(Refused, wait_for, "data", mock.Mock(side_effect=[Refused(), True]), ignoring=(OSError,))
        self.assertRaises(OSError, wait_strictly, "data", mock.Mock(side_effect=[OSError(), True]))

    def test_an_inner_timeout_is_not_retried(self) -> None:
        inner_probe = mock.Mock(side_effect=[False, True])
        with self.assertRaisesRegex(TimeoutError, "^timed out waiting for a leader"):
            wait_for("data", lambda: wait_for("a leader", inner_probe, 0))
