"""The JavaScript test programs and their npm dependencies."""

import shutil
import subprocess
from pathlib import Path

import pytest

from integration import DEADLINE_S

PROGRAMS = Path(__file__).parents[1] / "proxy/drivers/js"


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    """Copies the programs and installs the packages in their lock file."""
    folder = tmp_path_factory.mktemp("js") / "programs"
    shutil.copytree(PROGRAMS, folder, ignore=shutil.ignore_patterns("node_modules"))
    npm = shutil.which("npm")
    assert npm is not None, "these tests need node and npm"
    subprocess.run(
        [npm, "ci", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=folder, check=True, timeout=DEADLINE_S
    )
    return folder
