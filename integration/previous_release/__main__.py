"""Usage: python -m integration.previous_release [--all] [PYTEST ARGUMENTS]

Runs the release's tests that have changed since, or all of them. Paths are the release's, such as integration/cli.
"""

import json
import os
import shutil
import sys

from integration import ROOT
from integration.kit.releases import RELEASES, Release
from integration.previous_release import selection
from integration.previous_release.changes import changed_tests

TEST_FILES = ("integration", "tests", "benchmarks", "pyproject.toml", "README.md", "conf/*.yaml", "deploy", "docs")
"""The tests and what they read. The release's source is left out, so that they can import only this build."""


def main(arguments):
    release = Release(RELEASES[-1])
    directory = ROOT / "build/previous-tests"
    shutil.rmtree(directory, ignore_errors=True)
    release.extract(directory, *TEST_FILES)
    shutil.copy(selection.__file__, directory / "conftest.py")
    shutil.copytree(ROOT / "tests/gate", directory / "tests/gate", dirs_exist_ok=True)  # it records the results
    if "--all" in arguments:
        arguments.remove("--all")
    else:
        (directory / selection.CHANGED_TESTS).write_text(json.dumps(changed_tests()))
    if not any(one.startswith("integration") for one in arguments):
        arguments.append("integration")
    os.chdir(directory)
    options = "-p", "no:twisted", "-o", "addopts=--import-mode=importlib", "--rounds=3"
    os.execv(sys.executable, [sys.executable, "-m", "pytest", *options, *arguments])


if __name__ == "__main__":
    main(sys.argv[1:])
