"""Access to the rest of the repository: the clients of the other suites, and the sources that list the operations."""

import importlib
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[3]


def helpers(*modules: str) -> list:
    """Imports modules such as `kafka/wire`. The suites use the same module names, so none stays in `sys.modules`."""
    paths = [ROOT / "tests" / module for module in modules]
    directories, before = [str(path.parent) for path in paths], list(sys.path)
    sys.path[:0] = directories
    imported = [importlib.import_module(path.name) for path in paths]
    sys.path[:] = before
    for name, module in list(sys.modules.items()):
        if str(pathlib.Path(getattr(module, "__file__", None) or "").parent) in directories:
            del sys.modules[name]
    return imported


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
