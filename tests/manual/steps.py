"""Merges a page's code blocks with its test steps, which are in `integration/manual/steps/`."""

import re
from dataclasses import dataclass
from pathlib import Path

from tests.manual.code_blocks import ROOT, sections

STEPS = ROOT / "integration/manual/steps"
CELL = re.compile(r"^# %% (?P<key>[^\n]*)\n(?P<code>.*?)(?=^# %% |\Z)", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Step:
    line: int
    code: str


def steps_file(page):
    return STEPS / f"{Path(page).stem.lower().replace('-', '_')}.py"


def merge(text, steps_text):
    """Returns the blocks of a page and its steps, in the order in which they run."""
    steps, merged = {}, []
    for cell in CELL.finditer(steps_text):
        steps.setdefault(cell["key"], []).append(Step(steps_text.count("\n", 0, cell.start("code")) + 1, cell["code"]))
    for heading, blocks in sections(text):
        merged += steps.pop(f"{heading}: start", [])
        for number, block in enumerate(blocks, 1):
            merged += [block, *steps.pop(f"{heading}: after block {number}", [])]
    if steps:
        raise LookupError(f"The page has no place for these test steps: {list(steps)}")
    return merged


def read_with_steps(page):
    file = steps_file(page)
    return merge((ROOT / page).read_text(encoding="utf-8"), file.read_text(encoding="utf-8") if file.exists() else "")
