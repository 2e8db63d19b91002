"""The runner never reports success for a check that failed or did not run."""

import contextlib
import dataclasses
import io
import os
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from judge.polling import wait_for
from pipeline import __main__ as command_line
from pipeline import full, gate, scheduler, suites
from pipeline.job import Job, Kind, with_needs

TIMES_OUT = "python3 -c 'raise TimeoutError'"
IS_WRONG = "python3 -c 'assert 1 == 2'"


class RunnerCase(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.root / "ci").symlink_to(suites.CI)

    def run_jobs(self, jobs: list[Job], *arguments: str) -> tuple[int, str]:
        output = io.StringIO()
        with (
            mock.patch.object(command_line, "CHECKOUT", self.root),
            mock.patch.object(command_line, "define", return_value=jobs),
            mock.patch.object(scheduler, "POLL_S", 0.01),
            mock.patch.dict(os.environ),
            contextlib.chdir(self.root),
            contextlib.redirect_stdout(output),
            contextlib.redirect_stderr(output),
        ):
            status = command_line.main("full", ["--no-cache", *arguments])
        return status, output.getvalue()

    def expect(self, jobs: list[Job], status: int, pattern: str) -> None:
        actual, output = self.run_jobs(jobs)
        self.assertEqual(actual, status, output)
        self.assertEqual("CI passed" in output, status == 0, output)
        self.assertRegex(output, pattern)


class Pipelines(RunnerCase):
    def test_a_failure_in_any_section_fails_the_run(self) -> None:
        def stand_in(job: Job, command: str) -> Job:
            return dataclasses.replace(job, command=command, needs=(), requires_output=None)

        for jobs in map(with_needs, (gate.jobs(), gate.quick_jobs(), full.jobs())):
            for section in sorted({job.section for job in jobs}):
                first, *others = (job for job in jobs if job.section == section)
                stand_ins = [stand_in(first, "false"), *(stand_in(job, "true") for job in others[-1:])]
                status, output = self.run_jobs(stand_ins, "--keep-going", section)
                self.assertEqual(status, 1, output)
                self.assertRegex(output, rf"FAILED {first.name}: exit status 1\n\d passed, 1 failed\nCI FAILED")

    def test_no_command_hides_the_failure_of_its_program(self) -> None:
        """Runs the real commands, with failing stand-ins for the programs. Scripts that install tools are stand-ins too."""
        for name in ("python3", "cargo", "node", "npm", "bash", "unshare", "flock", "xargs", "actionlint", "go", "gofmt", "javac"):
            (self.root / name).symlink_to("/bin/false")
        (self.root / "cargo-deny").symlink_to("/bin/false")
        (self.root / "target/ci/sdk").mkdir(parents=True)
        for jobs in (gate.jobs(), full.jobs()):
            failing = [Job(job.name, f"PATH=$PWD:$PATH COREWHEEL=x COREWHEEL_SQL=x\n{job.command}") for job in jobs]
            self.expect(failing, 1, f"\n0 passed, {len(jobs)} failed\n")

    def test_every_conformance_suite_reports_a_failure(self) -> None:
        (self.root / "python3").symlink_to("/bin/false")
        suite_jobs = suites.conformance(Job("programs/server", "true"))
        failing = [Job(job.name, f"PATH=$PWD:$PATH COREWHEEL=x\n{job.command}") for job in suite_jobs]
        self.expect(failing, 1, f"\n0 passed, {len(failing)} failed\n")

    def test_the_nightly_workflow_runs_every_section(self) -> None:
        workflow = (suites.CI.parent / ".github/workflows/ci.yml").read_text()
        listed = " ".join(re.findall(r"^ *sections: (.*)", workflow, re.MULTILINE)).split()
        self.assertCountEqual(listed, {job.section for job in full.jobs()})

    def test_the_scripts_pass_on_the_exit_status(self) -> None:
        for script in (".ci/run", "ci/full"):
            done = subprocess.run(["bash", suites.CI.parent / script, "typo"], capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, 2)
            self.assertIn("unknown section or job 'typo'", done.stderr)


class Results(RunnerCase):
    def test_every_failure_is_reported(self) -> None:
        commands = ["false; true", "false | true", "kill -INT $$", "echo $unset", "true"]
        self.expect([Job(f"a/{index}", command) for index, command in enumerate(commands)], 1, "1 passed, 4 failed")

    def test_a_failed_build_fails_only_the_tests_that_need_it(self) -> None:
        build = Job("build/a", "false", kind=Kind.BUILD)
        self.expect([Job("a/a", "true", (build,)), Job("b/b", "true")], 1, "a/a: not run, because it needs build/a\n1 passed, 2 failed")

    def test_servers_do_not_inherit_the_cache_variable(self) -> None:
        with mock.patch.dict(os.environ, COREWHEEL_CI_CACHE="elsewhere"):
            self.expect([Job("a/a", "test ! -v COREWHEEL_CI_CACHE")], 0, "1 passed")

    def test_only_listed_skips_pass(self) -> None:
        self.expect([Job("a/a", "echo SKIP advisories: offline")], 0, r"SKIP advisories: offline \(in a/a\)")
        for output in ("SKIP advisor: missing", "..SKIP tool: missing", "OK (skipped=1)", "Ran 0 tests in 0.0s"):
            self.expect([Job("a/a", f"echo '{output}'")], 1, "FAILED a/a: (skipped|left out)")

    def test_output_and_cpu_time_are_checked(self) -> None:
        self.expect([Job("a/a", "echo 0 passed", requires_output="[1-9] passed")], 1, "did not print")
        self.expect([Job("a/a", "echo warning", forbids_output="^warning")], 1, "printed: warning")
        self.expect([Job("a/a", "python3 -c 'sum(range(1000000))'", cpu_budget_s=0)], 1, "its budget is 0 s")

    def test_a_silent_script_fails(self) -> None:
        script = dataclasses.replace(suites.scripts("e2e", ())[0], command="true")
        self.expect([script], 1, "may have run no test")

    def test_a_timeout_is_rerun_once_and_reported(self) -> None:
        self.expect([Job("a/a", f"if mkdir tried; then {TIMES_OUT}; fi")], 0, "RERUN a/a")
        self.expect([Job("a/a", f"echo >>runs; {TIMES_OUT}")], 1, "RERUN a/a")
        self.assertEqual((self.root / "runs").read_text(), "\n\n")
        self.expect([Job("a/a", "sleep 600", timeout_s=0.1)], 1, "RERUN a/a.*\nFAILED a/a: killed after 0.1 s")

    def test_a_browser_test_is_rerun_only_after_a_timeout(self) -> None:
        def failing_once(*exceptions: str) -> Job:
            blocks = "".join(f"not ok 1 - page\n  ---\n  name: '{name}'\n  ...\n" for name in exceptions)
            return Job("a/a", f'if mkdir {exceptions[0]}; then echo "{blocks}"; false; fi')

        self.expect([failing_once("TimeoutError")], 0, "RERUN a/a")
        self.expect([failing_once("AssertionError", "TimeoutError")], 1, "0 passed, 1 failed")

    def test_a_rust_test_is_rerun_only_after_a_timeout(self) -> None:
        timeout = "test a::b ... FAILED\nthread 'a::b' (7) panicked at a.rs:1:1:\ntimed out waiting for a leader\n"
        others = ["", "test c ... FAILED", "  process didn't exit successfully: it (signal: 6, SIGABRT: process abort signal)"]
        jobs = [Job(f"a/{index}", f'if mkdir {index}; then echo "{timeout}{other}"; false; fi') for index, other in enumerate(others)]
        self.expect(jobs, 1, "(?s)RERUN a/0.*1 passed, 2 failed")

    def test_the_summary_repeats_the_first_error(self) -> None:
        self.expect([Job("a/a", f"{IS_WRONG} || seq 1000; false")], 1, r"(?s)=== summary.*a/a \| AssertionError")

    def test_a_wrong_result_is_never_rerun(self) -> None:
        commands = [IS_WRONG, "false", f"{IS_WRONG} || {TIMES_OUT}", f"echo 'test a ... FAILED'; {TIMES_OUT}"]
        jobs = [Job(f"a/{index}", f"if mkdir tried{index}; then {command}; fi") for index, command in enumerate(commands)]
        self.expect(jobs, 1, "0 passed, 4 failed")


class Order(RunnerCase):
    def test_tests_wait_for_all_builds(self) -> None:
        self.expect([Job("a/a", "test -e built"), Job("build/a", "sleep 0.2; touch built", kind=Kind.BUILD)], 0, "2 passed")

    def test_tests_overlap(self) -> None:
        os.mkfifo(self.root / "pipe")
        self.expect([Job("a/read", "cat pipe"), Job("a/write", "echo >pipe")], 0, "2 passed")

    def test_builds_and_exclusive_tests_do_not_overlap(self) -> None:
        command = "mkdir lock; sleep 0.1; rmdir lock"
        builds = [Job(f"build/{name}", command, kind=Kind.BUILD) for name in "ab"]
        self.expect([*builds, Job("a/a", command, is_exclusive=True), Job("a/b", command)], 0, "4 passed")

    def test_a_leaked_process_is_ended(self) -> None:
        self.expect([Job("a/a", "exec 3>lock; flock 3; sleep 600 &")], 0, "1 passed")
        self.wait_for_lock()

    def test_the_jobs_of_a_killed_runner_are_ended(self) -> None:
        program = """
from pathlib import Path
from pipeline import job, report, scheduler
command = "exec 3>lock; flock 3; sleep 600 & touch started; wait"
scheduler.Scheduler(report.Report(Path("logs")), {}, 1).run([job.Job("a/a", command)])
"""
        with subprocess.Popen([sys.executable, "-c", program], cwd=self.root, env=os.environ | {"PYTHONPATH": str(suites.CI)}) as runner:
            try:
                wait_for("the job", (self.root / "started").exists)
            finally:
                runner.kill()
        self.wait_for_lock()

    def wait_for_lock(self) -> None:
        wait_for("the lock", lambda: subprocess.run(["flock", "--nonblock", self.root / "lock", "true"], check=False).returncode == 0)
