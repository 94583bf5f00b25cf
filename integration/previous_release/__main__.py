"""Usage: python -m integration.previous_release [--changed] [PYTEST ARGUMENTS]

Paths are those of the release, such as integration/cli. With --changed, only the test files that have since been
edited or deleted are run.
"""

import os
import shutil
import sys
from pathlib import Path

from integration import ROOT
from integration.kit.installation import run
from integration.kit.releases import RELEASES, Release
from integration.previous_release import selection

TEST_FILES = ("integration", "tests", "pyproject.toml", "README.md", "conf/*.yaml", "deploy", "docs")
"""The tests and what they read. The release's source is left out, so that they can import only this build."""


def main(arguments):
    release = Release(RELEASES[-1])
    directory = ROOT / "build/previous-tests"
    shutil.rmtree(directory, ignore_errors=True)
    release.extract(directory, *TEST_FILES)
    shutil.copy(selection.__file__, directory / "conftest.py")
    if "--changed" in arguments:
        arguments.remove("--changed")
        diff = "git", "diff", "--name-only", "--no-renames", "--diff-filter=MD", release.commit, "--", "integration"
        tests = (path for path in run(*diff, cwd=ROOT).splitlines() if Path(path).match("test_*.py"))
        if not (changed := [path for path in tests if not selection.is_left_out(path)]):
            sys.exit(f"No test has changed since {release.commit}.")
        arguments += changed
    if not any(one.startswith("integration") for one in arguments):
        arguments.append("integration")
    os.chdir(directory)
    options = "-p", "no:twisted", "-o", "addopts=--import-mode=importlib"
    os.execv(sys.executable, [sys.executable, "-m", "pytest", *options, *arguments])


if __name__ == "__main__":
    main(sys.argv[1:])
