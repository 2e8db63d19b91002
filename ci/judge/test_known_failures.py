"""Tests the lists of known failures, and the parsers whose results are checked against them."""

import contextlib
import io
import os
import sys
import tempfile
import unittest
from pathlib import Path

from judge import known_failures, suite_output
from judge.known_failures import Run, find_problems
from judge.suite_output import Output

CI = Path(__file__).resolve().parents[1]
PYTEST_OUTPUT = """\
tests/test_a.py::Keys::test_get[a b] PASSED [ 25%]
tests/test_a.py::test_set FAILED [ 50%]
tests/test_a.py::test_old SKIPPED (too old) [ 75%]
tests/test_a.py::test_close PASSED [100%]
tests/test_a.py::test_close ERROR [100%]
FAILED tests/test_a.py::test_set - assert 1 == 2
===== 1 failed, 2 passed, 1 skipped, 1 error in 0.12s =====
"""
TCL_OUTPUT = """\
[ok]: GET works (1 ms)
[err]: SET works in tests/unit/a.tcl
Expected 1
[ok]: SET works (0 ms)
[1/1 done]: unit/a (1 seconds)
"""
UNITTEST_PROGRAM = """
import unittest
class Case(unittest.TestCase):
    def test_good(self):
        'A docstring.'
    def test_bad(self):
        with self.subTest(1):
            raise ValueError('wrong')
unittest.main(verbosity=2)
"""


class Verdicts(unittest.TestCase):
    def setUp(self) -> None:
        self.results = Run({"good"}, {"bad": "wrong"})

    def test_only_the_exact_list_passes(self) -> None:
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            self.assertTrue(known_failures.check("suite", self.results, {"bad"}))
            self.assertFalse(known_failures.check("suite", self.results, set()))
        self.assertIn("unlisted failure: bad: wrong", printed.getvalue())

    def test_a_listed_test_must_fail(self) -> None:
        self.assertEqual(find_problems(self.results, {"bad", "good"}), ["listed, but passes: good"])

    def test_a_listed_test_must_exist(self) -> None:
        self.assertEqual(find_problems(self.results, {"bad", "b*"}), ["listed, but not in the suite: b*"])

    def test_an_empty_run_fails(self) -> None:
        self.assertEqual(find_problems(Run(), set()), ["no test ran"])

    def test_an_empty_run_fails_even_if_every_test_is_listed(self) -> None:
        self.assertEqual(find_problems(Run().restricted_to({"bad"}), {"bad"}), ["the suite ended early: it reported no result"])

    def test_an_interrupted_run_fails(self) -> None:
        self.results.interruption = "timeout"
        self.assertEqual(find_problems(self.results.restricted_to({"good"}), set()), ["the suite ended early: timeout"])

    def test_the_reference_decides_which_tests_count(self) -> None:
        self.assertEqual(self.results.restricted_to({"good", "absent"}), Run({"good"}, {"absent": "it did not run"}))

    def test_a_repeated_name_fails_if_any_of_its_results_does(self) -> None:
        self.results.record_pass("bad")
        self.results.record_failure("good", "teardown")
        self.assertEqual(self.results, Run(set(), {"bad": "wrong", "good": "teardown"}))


class Lists(unittest.TestCase):
    def load(self, text: str) -> set[str]:
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "list.txt")
        path.write_text(text)
        return known_failures.load(path)

    def test_names_are_literal(self) -> None:
        self.assertEqual(self.load("# Comment\nReason\n    a[*] #1\n    b\n\nOther reason\n    c\n"), {"a[*] #1", "b", "c"})

    def test_malformed_lists_are_rejected(self) -> None:
        errors = {
            "    a\n": ":1: the test has no reason",
            "Reason\n    a\n    a\n": ":3: the test is listed twice",
            "Reason\nOther reason\n    a\n": ":2: the previous reason has no test",
            "Reason\n": "the last reason has no test",
        }
        for text, error in errors.items():
            with self.subTest(error), self.assertRaisesRegex(ValueError, error):
                self.load(text)

    def test_the_lists_of_the_long_suites_are_well_formed(self) -> None:
        for path in [CI / "search/redis_py_failures.txt", *CI.glob("*/*/known_failures/*.txt")]:
            with self.subTest(path):
                self.assertTrue(known_failures.load(path))


class Parsers(unittest.TestCase):
    def run_python(self, program: str, timeout_s: float = 120) -> Output:
        return suite_output.capture([sys.executable, "-c", program], CI, os.environ, timeout_s)

    def test_pytest(self) -> None:
        expected = Run({"Keys::test_get[a b]"}, {"test_set": "assert 1 == 2", "test_close": "ERROR"})
        self.assertEqual(suite_output.parse_pytest(Output(PYTEST_OUTPUT, 1)), expected)

    def test_redis_tcl(self) -> None:
        self.assertEqual(suite_output.parse_redis_tcl(Output(TCL_OUTPUT, 1)), Run({"GET works"}, {"SET works": "Expected 1"}))

    def test_unittest(self) -> None:
        expected = Run({"__main__.Case.test_good"}, {"__main__.Case.test_bad": "ValueError: wrong"})
        self.assertEqual(suite_output.parse_unittest(self.run_python(UNITTEST_PROGRAM)), expected)

    def test_truncated_output_or_an_abnormal_exit_is_an_interruption(self) -> None:
        samples = {
            suite_output.parse_pytest: PYTEST_OUTPUT,
            suite_output.parse_redis_tcl: TCL_OUTPUT,
            suite_output.parse_unittest: self.run_python(UNITTEST_PROGRAM).text,
        }
        for parse, text in samples.items():
            for output in (Output(text[: len(text) // 2], 0), Output(text, 2), Output(text, None)):
                with self.subTest(parse.__name__, status=output.status):
                    self.assertIsNotNone(parse(output).interruption)

    def test_a_timeout_has_no_status(self) -> None:
        self.assertIsNone(self.run_python("import signal; signal.pause()", timeout_s=0.1).status)


if __name__ == "__main__":
    unittest.main()
