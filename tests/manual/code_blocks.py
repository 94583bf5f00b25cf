"""Reads the code blocks of the manual, and the comments that control how `integration/manual/test_guides.py` runs them.

CONTRIBUTING.md describes the comments.
"""

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
EXECUTABLE = ("sh", "console", "python")
"""The languages that are run. In `console`, only the lines with a prompt are commands."""
SHOWN_ONLY = ("text", "diff", "json", "yaml", "javascript", "typescript", "nginx", "caddyfile")
"""Not run by `test_guides.py`. `integration/proxy/test_drivers_js.py` runs the JavaScript and TypeScript programs."""

BLOCK = re.compile(
    r"^(?:<!-- (?:not run: (?P<reason>[^\n]+?)|file: (?P<file>\S+)) -->\n+)?"
    r"```(?P<language>\w*)\n(?P<code>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)
PAGE_NOT_RUN = re.compile(r"^<!-- page not run: (.+) -->$", re.MULTILINE)
HEADING_OR_BLOCK = re.compile(rf"^#+ (?P<heading>[^\n]+)$|{BLOCK.pattern}", BLOCK.flags)
PROMPT = re.compile(r"(\w*)\$ ")


@dataclass(frozen=True)
class Block:
    line: int
    heading: str
    language: str
    code: str
    reason_not_run: str | None
    file: str | None

    @property
    def is_run(self):
        return self.language in EXECUTABLE and not self.reason_not_run and not self.file

    def commands(self):
        """Yields (machine, command) for a shell block. The machine is the name before a prompt, or ""."""
        for machine, command, _ in self.transcript():
            yield machine, command

    def transcript(self):
        """Returns (machine, command, the lines of output that are shown after it) for each command."""
        steps, lines = [], iter(self.code.splitlines())
        for line in lines:
            prompt = PROMPT.match(line) if self.language == "console" else None
            if line and (prompt or self.language != "console"):
                command = line[prompt.end() :] if prompt else line
                while not _is_complete(command):
                    command += "\n" + next(lines)
                steps.append((prompt[1] if prompt else "", command, []))
            elif line and steps:
                steps[-1][2].append(line)
        return steps


def _is_complete(command):
    try:
        shlex.split(command, comments=True)
    except ValueError:  # an open quote, or a backslash at the end
        return False
    return True


def sections(text):
    """Returns (heading, blocks) for each section of a page."""
    page_reason = marked[1] if (marked := PAGE_NOT_RUN.search(text)) else None
    found = [("", [])]
    for match in HEADING_OR_BLOCK.finditer(text):
        if match["heading"]:
            found.append((match["heading"], []))
            continue
        heading, blocks = found[-1]
        line, reason = text.count("\n", 0, match.start("code")) + 1, match["reason"] or page_reason
        blocks.append(Block(line, heading, match["language"], match["code"], reason, match["file"]))
    return found


def parse(text):
    return [block for _, blocks in sections(text) for block in blocks]


def read_blocks(page):
    """The blocks of a page, which is named by its path in the repository."""
    return parse((ROOT / page).read_text(encoding="utf-8"))
