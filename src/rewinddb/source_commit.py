"""The git commit of this build, which distinguishes builds of the same version.

`git archive` and setup.py write it into source_commit.txt. In a checkout, that file holds a placeholder.
"""

import subprocess
from pathlib import Path
from typing import Final

DIGITS: Final = 8
UNKNOWN: Final = "unknown"


def source_commit() -> str:
    """Returns the abbreviated hash, with "-dirty" if tracked files were changed, or UNKNOWN."""
    module = Path(__file__).resolve()
    name = module.with_suffix(".txt").read_text(encoding="ascii").strip()
    if name.startswith("$"):
        name = _describe(module.parents[2])
    commit, dash, state = name.partition("-")
    return f"{commit[:DIGITS]}{dash}{state}"


def _describe(checkout: Path) -> str:
    if not (checkout / ".git").exists():  # git would describe an enclosing repository
        return UNKNOWN
    command = ["git", "describe", "--always", "--dirty", "--exclude=*", f"--abbrev={DIGITS}"]
    try:
        return subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:  # git is missing, or the checkout belongs to another user
        return UNKNOWN
