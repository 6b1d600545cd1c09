"""Parses the subset of Markdown that the documentation uses."""

import re
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


@dataclass
class Block:
    """A fenced code block."""

    heading: str
    language: str
    first_line: int
    lines: list[str] = field(default_factory=list)

    @property
    def text(self) -> str:
        return "".join(line + "\n" for line in self.lines)


class Page:
    """A Markdown file, split into prose and code blocks."""

    def __init__(self, path: Path) -> None:
        self.headings: list[str] = []
        self.blocks: list[Block] = []
        prose: list[str] = []
        fence = None
        for number, line in enumerate(path.read_text().splitlines(), 1):
            # Code is replaced with empty lines, so that line numbers in the prose stay correct.
            prose.append("")
            if fence and line.strip() == fence:
                fence = None
            elif fence:
                self.blocks[-1].lines.append(line)
            elif opening := re.fullmatch(r"\s*(`{3,})([^`]*)", line):
                fence = opening[1]
                self.blocks.append(Block(self.headings[-1] if self.headings else "", opening[2].strip(), number + 1))
            else:
                prose[-1] = line
                if heading := re.fullmatch(r"#+ +(.*)", line):
                    self.headings.append(heading[1].strip())
        self.prose = "\n".join(prose)

    def anchors(self) -> set[str]:
        """The anchors that GitHub generates for the headings."""
        seen: Counter[str] = Counter()
        anchors = set()
        for heading in self.headings:
            text = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading)
            slug = re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-")
            anchors.add(f"{slug}-{seen[slug]}" if seen[slug] else slug)
            seen[slug] += 1
        return anchors

    def code(self, heading: str, language: str) -> list[str]:
        """The code blocks in one language under a heading."""
        return [block.text for block in self.blocks if (block.heading, block.language) == (heading, language)]
