"""Tests deploy/reuse_builds.sh with Cargo and two checkouts of a small workspace."""

import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest

from tests.suites.scheduler import ROOT

FILES = {
    "Cargo.toml": '[workspace]\nresolver = "3"\nmembers = ["library", "program"]\n',
    "greeting.txt": "hello",
    "library/Cargo.toml": '[package]\nname = "library"\nedition = "2024"\n',
    "library/src/lib.rs": 'pub const NAME: &str = "one";\n',
    "program/Cargo.toml": '[package]\nname = "program"\nedition = "2024"\n[dependencies]\nlibrary.path = "../library"\n',
    "program/src/main.rs": 'fn main() { print!("{} {}", include_str!("../../greeting.txt"), library::NAME) }\n',
}


@unittest.skipUnless(shutil.which("cargo"), "needs Cargo")
class SharedTarget(unittest.TestCase):
    def setUp(self):
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def checkout(self, name, changes=None):
        root = self.home / name
        for path, text in (FILES | (changes or {})).items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_text(text)
        (root / "deploy").mkdir()
        shutil.copy(ROOT / "deploy/reuse_builds.sh", root / "deploy")
        subprocess.run(["git", "init", "--quiet", root], check=True)
        return root

    def build_and_run(self, root):
        target = self.home / "target"
        subprocess.run([root / "deploy/reuse_builds.sh", target], check=True)
        environment = os.environ | {"CARGO_TARGET_DIR": str(target), "CARGO_TERM_COLOR": "never"}
        return subprocess.run(["cargo", "run", "--offline"], cwd=root, env=environment, check=True, capture_output=True, text=True)

    def test_a_new_clone_does_not_compile_an_unchanged_crate(self):
        self.assertIn("Compiling library", self.build_and_run(self.checkout("first")).stderr)
        self.assertNotIn("Compiling library", self.build_and_run(self.checkout("second")).stderr)

    def test_an_older_checkout_gets_a_build_of_its_own_source(self):
        older = self.checkout("older", {"library/src/lib.rs": 'pub const NAME: &str = "two";\n'})
        self.assertEqual(self.build_and_run(self.checkout("newer")).stdout, "hello one")
        self.assertEqual(self.build_and_run(older).stdout, "hello two")

    def test_a_file_outside_the_crate_is_read_from_the_new_checkout(self):
        self.build_and_run(self.checkout("first"))
        self.assertEqual(self.build_and_run(self.checkout("second", {"greeting.txt": "goodbye"})).stdout, "goodbye one")
