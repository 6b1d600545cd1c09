"""Checks that the documentation refers only to things that exist, and prints each broken reference.

In Markdown files: relative links, anchors, repository paths, Make targets and suites. In all other files:
references to pages of the documentation. External links are not fetched.
"""

import posixpath
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from urllib.parse import unquote

from tests.docs.pages import ROOT, Page
from tests.suites import table

CODE_SPAN = re.compile(r"(`+)((?:(?!\n\n).)+?)\1", re.DOTALL)
LINK = re.compile(r"\]\(([^)\s]+)[^)]*\)|^\[[^]]+\]: +(\S+)", re.MULTILINE)
# A relative path. Parts of URLs, absolute paths and patterns with wildcards do not match.
PATH = re.compile(r"(?<![\w./~$:*}>-])\w[\w.-]*(?:/[\w.-]+)*(?![\w.-]|/?[*{<…]|/\w)")
SOURCE_FILE = re.compile(r"\w\.(rs|py|sh|css|proto|md)$|^[a-z].*\.js$")
SUITE = re.compile(r"""\bSUITE=(?:"([^"]*)"|([\w-]+))""")
MAKE_TARGET = re.compile(r"^\s*(?:\$ )?(?:\w+=\S+ )*make ([a-z][a-z0-9-]*)")
PAGE_REFERENCE = re.compile(r"(?<![\w-])docs/[\w/-]+\.md(?:#[\w-]+)?")

# A line number and a description.
Problem = tuple[int, str]


class Repository:
    """The files of a checkout, without those that Git ignores."""

    def __init__(self, root: Path, suites: set[str]) -> None:
        self.root = root
        self.suites = suites
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        listed = subprocess.check_output(command, cwd=root, text=True).split("\0")
        self.files = sorted({name for name in listed if (root / name).is_file()})
        directories = {str(parent) for name in self.files for parent in PurePosixPath(name).parents}
        self.paths = directories.union(self.files)
        self.pages = {name: Page(root / name) for name in self.files if name.endswith(".md")}
        self.targets = suites.union(re.findall(r"^([a-z0-9-]+):", (root / "Makefile").read_text(), re.MULTILINE))

    def problems(self) -> Iterator[str]:
        """All broken references, as `file:line: description`."""
        for name in self.files:
            found = self.check_page(name) if name in self.pages else self.check_source(name)
            yield from (f"{name}:{line}: {problem}" for line, problem in sorted(found))

    def check_page(self, name: str) -> Iterator[Problem]:
        page = self.pages[name]
        without_code = CODE_SPAN.sub(lambda span: re.sub(r".", "x", span[0]), page.prose)
        for link in LINK.finditer(without_code):
            target = link[1] or link[2]
            if not re.match(r"[a-z]+:", target):
                yield from self.check_link(line_of(link), name, target)
        for span in CODE_SPAN.finditer(page.prose):
            yield from self.check_code(line_of(span), span[2], is_inline=True)
        for block in page.blocks:
            if block.language != "mermaid":
                for line, code in enumerate(block.lines, block.first_line):
                    yield from self.check_code(line, code, is_inline=False)

    def check_source(self, name: str) -> Iterator[Problem]:
        for reference in PAGE_REFERENCE.finditer((self.root / name).read_text(errors="replace")):
            yield from self.check_link(line_of(reference), "", reference[0])

    def check_link(self, line: int, origin: str, target: str) -> Iterator[Problem]:
        path, _, anchor = unquote(target).partition("#")
        path = posixpath.normpath(posixpath.join(posixpath.dirname(origin), path)) if path else origin
        if path not in self.paths:
            yield line, f"no such file: {target}"
        elif anchor and path in self.pages and anchor not in self.pages[path].anchors():
            yield line, f"no such heading: {target}"

    def check_code(self, line: int, code: str, is_inline: bool) -> Iterator[Problem]:
        if (make := MAKE_TARGET.match(code)) and make[1] not in self.targets:
            yield line, f"no such Make target: {make[1]}"
        for match in SUITE.finditer(code):
            yield from ((line, f"no such suite: {name}") for name in (match[1] or match[2]).split() if name not in self.suites)
        for match in PATH.finditer(code):
            path = match[0].rstrip(".")
            is_rooted = "/" in path and path.split("/")[0] in self.paths
            # A source file may be named by the end of its path. In code blocks, such names are the reader's files.
            if (is_rooted or (is_inline and path == code and SOURCE_FILE.search(path))) and not self.has_suffix(path):
                yield line, f"no such path: {path}"

    def has_suffix(self, path: str) -> bool:
        return any(f"/{known}".endswith(f"/{path}") for known in self.paths)


def line_of(match: re.Match[str]) -> int:
    return match.string.count("\n", 0, match.start()) + 1


def main() -> int:
    repository = Repository(ROOT, {*table.SUITES, *table.GROUPS, "slice"})
    problems = list(repository.problems())
    print(*problems, f"pages checked: {len(repository.pages)}, broken references: {len(problems)}", sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
