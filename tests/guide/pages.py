"""Reads the commands of a page, and compares their output with the lines below them."""

from __future__ import annotations

import re
import textwrap
from dataclasses import dataclass, field
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]


class GuideError(Exception):
    """The product does not do what a page says."""


@dataclass
class Command:
    text: str
    shown: list[str] = field(default_factory=list)

    def missing_line(self, output: str) -> str | None:
        """Returns the first shown line that the output lacks. Their order counts."""
        # On a busy machine, the doctor rightly proposes longer timeouts.
        output = re.sub(r" --(start-time|call-timeout) \d+", "", output)
        lines = iter(output.splitlines())
        for shown in self.shown:
            if shown != ".." and not any(re.fullmatch(pattern(shown), line) for line in lines):
                return shown
        return None


def pattern(shown: str) -> str:
    """`..` is any text, or the rest of a hash. Numbers may differ, except in names and JSON."""
    parts = re.split(r"([0-9a-f]{8,}\.\.|\.\.|(?<![\w:\[])\d+(?:\.\d+)?| +)", shown)
    for position, part in enumerate(parts):
        if position % 2 == 0:
            parts[position] = re.escape(part)
        elif part.endswith(".."):
            parts[position] = ".*" if part == ".." else "[0-9a-f]+"
        else:
            parts[position] = " +" if part.isspace() else "[0-9.]+"
    return "".join(parts)


class Page:
    """The commands in a page's `console` blocks, which must all run, in their order."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.text = (CHECKOUT / "docs" / f"{name}.md").read_text()
        self.waiting: list[Command] = []
        for line in "".join(self.blocks("console")).splitlines():
            if line.startswith("$ "):
                self.waiting.append(Command(line[2:]))
            else:
                self.waiting[-1].shown.append(line)

    def blocks(self, language: str) -> list[str]:
        found = re.findall(rf"```{language}\n(.*?\n) *```", self.text, re.DOTALL)
        return [textwrap.dedent(block) for block in found]

    def take(self, beginning: str) -> Command:
        if not self.waiting or not self.waiting[0].text.startswith(beginning):
            raise GuideError(f"the next command of {self.name} does not begin with `{beginning}`")
        return self.waiting.pop(0)

    def check_done(self) -> None:
        if self.waiting:
            raise GuideError(f"nothing runs this command of {self.name}: {self.waiting[0].text}")
