"""Reads the lists of each protocol's operations from the sources."""

import pathlib
import re

ROOT = pathlib.Path(__file__).resolve().parents[3]


def declared(files: str, pattern: str, block: str = "") -> list:
    """The matches of a pattern in source files, or in their top-level block that begins with `block`."""
    text = "".join(path.read_text() for path in ROOT.glob(files))
    if block:
        text = text[text.index(block):].split("\n}")[0]
    found = re.findall(pattern, text, re.MULTILINE)
    assert found, f"{files} has no match for {pattern}"
    return found


def variants(file: str, enum: str) -> list[str]:
    return declared(file, r"^    ([A-Z]\w*)", f"enum {enum} {{")
