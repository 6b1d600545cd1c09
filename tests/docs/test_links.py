"""The link checker reports each kind of broken reference, and accepts valid ones."""

import subprocess
import tempfile
import unittest
from pathlib import Path

from tests.docs.links import Repository

# Assembled from parts, because the checker also reads this file.
GUIDE = "docs/" + "guide.md"
FILES = {
    "Makefile": "build: tools\n",
    "broker/src/main.rs": "",
    GUIDE: "# Guide\n## The `a.b` key, §2\n## Twice\n## Twice\n```sh\n# A comment\n```\n",
}


def problems(name, text):
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        subprocess.run(["git", "init", "--quiet", root], check=True)
        for path, content in (FILES | {name: text}).items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_text(content)
        return list(Repository(root, {"kafka"}).problems())


class Links(unittest.TestCase):
    def test_valid_references_are_accepted(self):
        text = (
            f"# Top\n[a]({GUIDE}#the-ab-key-2) [b]({GUIDE}#twice-1) [c](#top) [d](broker) [e](https://example.com/x)\n"
            "`broker/src` `src/main.rs` `make build SUITE=kafka` `make kafka` `[f](gone)` `/etc/broker/x` `broker/*.toml` `broker/src/{a,b}`\n"
        )
        self.assertEqual(problems("README.md", text), [])

    def test_broken_references_are_reported(self):
        for text, expected in [
            ("[a](gone.md)", "1: no such file: gone.md"),
            ("\n![two\nlines](gone.webp)", "3: no such file: gone.webp"),
            ("[a]: gone.md", "1: no such file: gone.md"),
            ("[`a`](#gone)", "1: no such heading: #gone"),
            (f"[a]({GUIDE}#a-comment)", f"1: no such heading: {GUIDE}#a-comment"),
            ("`broker/gone`", "1: no such path: broker/gone"),
            ("`ain.rs`", "1: no such path: ain.rs"),
            ("```sh\nrun --policy broker/gone.toml\n```", "2: no such path: broker/gone.toml"),
            ("`SEED=1 make gone`", "1: no such Make target: gone"),
            ('`make build SUITE="kafka gone"`', "1: no such suite: gone"),
        ]:
            with self.subTest(text):
                self.assertEqual(problems("README.md", text), [f"README.md:{expected}"])

    def test_references_in_source_files_are_checked(self):
        found = problems("alerts.yml", f"# See {GUIDE}.\n# See {GUIDE}#gone\n")
        self.assertEqual(found, [f"alerts.yml:2: no such heading: {GUIDE}#gone"])
