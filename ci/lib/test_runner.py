"""Tests that the section runner never reports success for a check that failed or did not run."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

PIPELINE = """
set -euo pipefail
source ci/lib/runner.sh
SECTIONS=(good bad background checks parallel allowed unlisted)
BACKGROUND=(background)
prepare() { :; }
section_good() { true; }
section_bad() { false; true; }
section_background() { false; true; }
section_checks() { check false; check echo second; checks_passed; }
write_pipe() { echo through >"$LOGS/pipe"; }
section_parallel() {
    mkfifo "$LOGS/pipe"
    CHECK_JOBS=2
    check_parallel timeout 600 cat "$LOGS/pipe"
    check_parallel false
    check_parallel write_pipe
    check_parallel bash -c 'kill -INT $$'
    checks_passed
}
section_allowed() { echo "SKIP advisories: offline"; }
section_unlisted() { echo "SKIP advisor: missing"; }
run_sections "$@"
"""


class Runner(unittest.TestCase):
    def expect(self, arguments: str, status: int, pattern: str) -> None:
        # Bash cannot enable a signal that was ignored when it started, as in a background job.
        command = ["env", "--default-signal=INT", "bash", "-c", PIPELINE, "pipeline", *arguments.split()]
        with tempfile.TemporaryDirectory() as logs:
            done = subprocess.run(command, cwd=Path(__file__).resolve().parents[2],
                                  env={**os.environ, "CI_LOGS": logs}, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        self.assertRegex(done.stdout + done.stderr, pattern)

    def test_failure_stops_the_run(self) -> None:
        self.expect("bad good", 1, "good +not run")

    def test_keep_going_runs_the_rest_and_still_fails(self) -> None:
        self.expect("-k bad good", 1, "good +passed")
        self.expect("-k checks", 1, "\nsecond\n")

    def test_background_failure_fails_the_run(self) -> None:
        self.expect("background good", 1, "background +FAILED")

    def test_parallel_checks_overlap_and_report_every_failure(self) -> None:
        self.expect("parallel", 1, "(?s)\nthrough\n.*FAILED: false\nFAILED: bash -c kill")

    def test_allowed_skip_is_in_the_summary(self) -> None:
        self.expect("allowed", 0, "skipped advisories: offline\nCI passed")

    def test_unlisted_skip_fails(self) -> None:
        self.expect("unlisted", 1, "skipped advisor: missing")

    def test_unknown_section_is_rejected(self) -> None:
        self.expect("typo", 2, "unknown section 'typo'")


if __name__ == "__main__":
    unittest.main()
