"""The cache saves builds, and never hides a changed source. These tests compile a real crate."""

import os
import shutil
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from pipeline import builds, cache, suites
from pipeline.process import shell
from pipeline.verdict import judge

LONG_AGO = (1_000_000_000, 1_000_000_000)


class Cache(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.checkout = self.root / "clone"
        self.cache = self.root / "cache"
        self.write(".gitignore", (suites.CI.parent / ".gitignore").read_text())
        shutil.copytree(suites.CI / "lib", self.checkout / "ci/lib")
        self.write("Cargo.toml", '[package]\nname = "sample"\nedition = "2024"\n')
        self.write("src/main.rs", 'mod target;\nfn main() { print!("{}{}", target::VALUE, include_str!("data.txt")); }')
        self.write("src/data.txt", "a")
        self.write_value(1)
        self.assertEqual(self.execute().stdout, "1a")

    def write(self, name: str, text: str) -> None:
        """Every file has the same old time, so only its content can show a change."""
        path = self.checkout / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        os.utime(path, LONG_AGO)

    def write_value(self, value: int) -> None:
        # The module has the name of the directory that the cache retains.
        self.write("src/target/mod.rs", f"pub const VALUE: u8 = {value};")

    def execute(self, command: str = "with_clippy cargo run --offline") -> subprocess.CompletedProcess[str]:
        with cache.workspace(self.checkout, self.cache) as copy:
            environment = os.environ | {"CARGO_TARGET_DIR": str(copy / "target")}
            return subprocess.run(shell(command), cwd=copy, env=environment, capture_output=True, text=True, check=False)

    def test_a_new_clone_compiles_nothing(self) -> None:
        self.checkout = shutil.copytree(self.checkout, self.root / "other", copy_function=shutil.copy)
        done = self.execute()
        self.assertEqual(done.stdout, "1a")
        self.assertNotIn("Compiling", done.stderr)

    def test_a_change_of_the_same_size_and_time_is_compiled(self) -> None:
        self.write_value(2)
        self.assertEqual(self.execute().stdout, "2a")
        self.write("src/data.txt", "b")
        self.assertEqual(self.execute().stdout, "2b")
        self.write_value(1)
        self.assertEqual(self.execute().stdout, "1b")

    def test_a_deleted_source_is_missed(self) -> None:
        shutil.rmtree(self.checkout / "src/target")
        self.assertIn("file not found for module `target`", self.execute().stderr)

    def test_what_a_job_wrote_to_the_sources_is_undone(self) -> None:
        self.assertEqual(self.execute("printf z >src/data.txt; touch stray; with_clippy cargo run --offline").stdout, "1z")
        self.assertEqual(self.execute("test ! -e stray; with_clippy cargo run --offline").stdout, "1a")

    def test_a_change_is_compiled_after_the_clock_went_back(self) -> None:
        tomorrow = time.time() + 86_400
        for path in (self.cache / "checkout/target").rglob("*"):
            os.utime(path, (tomorrow, tomorrow))
        self.write_value(2)
        self.assertEqual(self.execute().stdout, "2a")

    def test_python_bytecode_is_not_retained(self) -> None:
        for value in "12":
            self.write("module.py", f"print({value}, end='')")
            self.assertEqual(self.execute("touch --date=@1 module.py; python3 -c 'import module'").stdout, value)

    def test_a_cached_build_still_fails_on_its_lints(self) -> None:
        self.write("src/main.rs", "fn main() { return; }")
        lint = builds.without_warnings(builds.build("build/sample", "with_clippy cargo build --offline"))
        for _ in range(2):
            done = self.execute(lint.command)
            self.assertIn("generated 1 warning", str(judge(lint, done.returncode, done.stderr, 0).failure))

    def test_a_directory_with_other_files_is_refused(self) -> None:
        (self.cache / cache.LOCK).unlink()
        with self.assertRaisesRegex(SystemExit, "holds other files"):
            self.execute()
