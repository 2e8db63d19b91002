"""The settings that shorten builds leave out no test and no optimization."""

import re
import tomllib
import unittest
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]


def manifest(folder: Path) -> dict[str, Any]:
    return tomllib.loads((folder / "Cargo.toml").read_text())


class Manifests(unittest.TestCase):
    def test_dist_optimizes_every_crate_fully(self) -> None:
        profiles = manifest(ROOT)["profile"]
        for name, inherited in profiles["release"]["package"].items():
            settings = profiles["dist"] | inherited | profiles["dist"]["package"].get(name, {})
            self.assertEqual(settings["opt-level"], 3, name)

    def test_targets_without_a_test_program_have_no_tests(self) -> None:
        for member in manifest(ROOT)["workspace"]["members"]:
            crate = manifest(ROOT / member)
            for target in [crate.get("lib", {}), *crate.get("bin", [])]:
                for source in (ROOT / member / target.get("path", "src/lib.rs")).parent.rglob("*.rs"):
                    text = source.read_text()
                    if not target.get("test", True):
                        self.assertFalse(re.search(r"#\[(tokio::)?test", text), f"{source} has a test, but `test = false`")
                    if not target.get("doctest", True):
                        languages = re.findall(r"^ *//[/!] ```(.*)", text, re.MULTILINE)[::2]
                        self.assertLessEqual(set(languages), {"text", "sh"}, f"{source} has an example, but `doctest = false`")
