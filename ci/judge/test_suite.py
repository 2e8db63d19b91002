"""A script reports each of its cases, in a form from which the CI runner can tell a timeout from a wrong result."""

import os
import subprocess
import sys
import unittest

from pipeline.job import Job
from pipeline.suites import CI
from pipeline.verdict import judge

SCRIPT = """
import unittest
from judge.polling import wait_for
from judge.suite import run_classes, run_functions, temporary_directory, with_arguments, with_fixture

def passes(): pass
def is_wrong(): assert 1 == 2
def exits(): raise SystemExit(0)
def times_out(): wait_for("nothing", lambda: False, 0)
def creates(root): (root / "file").mkdir()
def creates_again(root): (root / "file").mkdir()
def adds(left, right): assert left + right == 3

class Short(unittest.TestCase):
    def test_passes(self): pass

class Long(unittest.TestCase):
    def test_times_out(self): times_out()
"""


def run(main: str, *arguments: str) -> tuple[int, str]:
    command = [sys.executable, "-c", SCRIPT + main, *arguments]
    environment = os.environ | {"PYTHONPATH": str(CI)}
    done = subprocess.run(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    return done.returncode, done.stdout


def is_rerun(main: str) -> bool:
    status, output = run(main)
    return judge(Job("a/a", ""), status, output, cpu_s=0).is_timeout


class Suite(unittest.TestCase):
    def test_a_failure_fails_the_script_but_not_the_other_cases(self) -> None:
        for threads in (1, 3):
            status, output = run(f"run_functions([is_wrong, exits, passes], threads={threads})")
            self.assertEqual(status, 1, output)
            self.assertIn("pass  passes", output)
            self.assertIn("2 of 3 cases failed: is_wrong, exits", output)

    def test_cases_are_selected_by_name(self) -> None:
        main = "run_functions([is_wrong, passes])"
        self.assertEqual(run(main, "--quick", "passes")[0], 0)
        self.assertEqual(run(main, "typo"), (1, "unknown cases: typo; the cases are: is_wrong, passes\n"))

    def test_each_case_gets_its_arguments_and_a_new_fixture(self) -> None:
        status, output = run("run_functions(with_fixture(temporary_directory, [creates, creates_again]) + with_arguments([adds], 1, 2))")
        self.assertEqual(status, 0, output)
        self.assertRegex(output, r"pass  creates .*\npass  creates_again .*\npass  adds ")

    def test_only_a_quick_run_leaves_out_classes(self) -> None:
        main = "run_classes(quick=['Short'])"
        self.assertEqual(run(main, "--quick")[0], 0)
        self.assertEqual(run(main)[0], 1)

    def test_the_runner_repeats_only_timeouts(self) -> None:
        self.assertTrue(is_rerun("run_functions([times_out, passes])"))
        self.assertTrue(is_rerun("run_classes()"))
        self.assertFalse(is_rerun("run_functions([times_out, is_wrong])"))
