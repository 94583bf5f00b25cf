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
    command = ["git", "describe", "--always", "--dirty", "--exclude=*", f"--abbrev={DIGITS}"]
    try:
        (checkout / ".git").stat()  # without it, git would describe an enclosing repository
        return subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:  # no git, no checkout, or that of another user
        return UNKNOWN
