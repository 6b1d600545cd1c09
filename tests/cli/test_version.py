"""Every package and the program have the version of the changelog's first heading."""

import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import tomllib
import unittest
from xml.etree import ElementTree

from tests.support.cluster import WARREN

ROOT = pathlib.Path(__file__).resolve().parents[2]
NUMBER = r"\d+\.\d+\.\d+"
# These workspaces contain test programs, which are not released.
UNRELEASED = "0.0.0"
# Each pattern must occur in its file, and its group is a version.
MENTIONS = {
    "deploy/helm/warren/Chart.yaml": r"(?m)^version: (\S+)",
    "Makefile": rf"VERSION=({NUMBER})",
    "CONTRIBUTING.md": rf"VERSION=({NUMBER})",
    "SECURITY.md": rf"currently ({NUMBER})",
    "docs/applications/spring.md": r"<artifactId>warren-.*\s*<version>(.*)</version>",
    "docs/getting-started/third-party-deployments.md": rf"(?:warren-rabbitmq:|tag: )({NUMBER})",
    "docs/operations/upgrades.md": rf"image\.tag=({NUMBER})",
}


def read(name):
    return (ROOT / name).read_text()


CURRENT, *EARLIER = re.findall(r"(?m)^## (\S+)", read("CHANGELOG.md"))


class Packages(unittest.TestCase):
    def test_crates(self):
        workspace = tomllib.loads(read("Cargo.toml"))["workspace"]
        self.assertEqual(workspace["package"]["version"], CURRENT)
        for member in workspace["members"]:
            self.assertEqual(tomllib.loads(read(f"{member}/Cargo.toml"))["package"]["version"], {"workspace": True}, member)
        for lock in "Cargo.lock", "fuzz/Cargo.lock":
            versions = {package["version"] for package in tomllib.loads(read(lock))["package"] if "source" not in package}
            self.assertEqual(versions - {UNRELEASED}, {CURRENT}, lock)

    def test_maven_modules(self):
        spring = ROOT / "client/spring"
        self.assertEqual(ElementTree.parse(spring / "pom.xml").findtext("{*}version"), CURRENT)
        modules = {path.parent.name: ElementTree.parse(path) for path in spring.glob("*/pom.xml")}
        self.assertIn("library", modules)
        for name, module in modules.items():
            self.assertEqual(module.findtext("{*}parent/{*}version"), CURRENT, name)
            self.assertIsNone(module.find("{*}version"), name)

    def test_chart_and_documentation(self):
        for name, pattern in MENTIONS.items():
            with self.subTest(name):
                self.assertEqual(set(re.findall(pattern, read(name))), {CURRENT})

    def test_earlier_releases_are_identified_and_the_last_is_upgraded_from(self):
        documented = dict(re.findall(rf"(?m)^\| ({NUMBER}) \| `(\w+)` \|", read("docs/operations/upgrades.md")))
        built = dict(re.findall(rf"(?m)^({NUMBER})\) revision=(\w+)", read("tests/upgrade/earlier.sh")))
        self.assertEqual(documented, built)
        self.assertEqual(set(built) - {CURRENT}, set(EARLIER))
        self.assertEqual(re.findall(rf"FROM:-({NUMBER})", read("tests/suites/table.py")), EARLIER[:1])


class Program(unittest.TestCase):
    def test_it_reports_the_version(self):
        reported = subprocess.check_output([WARREN, "--version"], text=True)
        self.assertRegex(reported, rf"^warren {re.escape(CURRENT)}( \([0-9a-f]{{8,}}\))?\n$")

    def test_a_build_gets_the_commit_of_its_own_checkout(self):
        with tempfile.TemporaryDirectory() as directory:
            checkout = pathlib.Path(directory)
            environment = {"PATH": f"{checkout}:{os.environ['PATH']}"}
            (checkout / "cargo").write_text('#!/bin/sh\nprintf %s "${WARREN_COMMIT-unknown}"\n')
            (checkout / "cargo").chmod(0o755)

            def git(*arguments):
                author = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
                return subprocess.check_output(["git", *author, *arguments], cwd=checkout, env=environment, text=True)

            def commit_of(source, **variables):
                (source / "deploy").mkdir(parents=True, exist_ok=True)
                script = shutil.copy(ROOT / "deploy/cargo.sh", source / "deploy")
                return subprocess.check_output([script, "check"], env=environment | variables, stderr=subprocess.DEVNULL, text=True)

            git("init", "--quiet")
            self.assertEqual(commit_of(checkout), "unknown")
            git("commit", "--quiet", "--allow-empty", "--message", "First")
            self.assertEqual(commit_of(checkout), git("rev-parse", "HEAD")[:8])
            self.assertEqual(commit_of(checkout / "archive"), "unknown")
            self.assertEqual(commit_of(checkout / "archive", WARREN_COMMIT="0123abcd"), "0123abcd")
