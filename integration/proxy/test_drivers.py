"""The official Python driver over each of its loops, and ORMs of PyPI, each in a small program of its own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from integration import DEADLINE_S

PROGRAMS = Path(__file__).parent / "drivers" / "python"
DOUBLETHINK = "doublethink==0.4.10"


def run_program(program, server, search=()):
    path = os.pathsep.join([*map(str, search), os.environ.get("PYTHONPATH", "")]).strip(os.pathsep)
    done = subprocess.run(
        [sys.executable, "-W", "ignore", str(PROGRAMS / program), str(server.port)],
        env={**os.environ, "PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.fixture(scope="module")
def doublethink(tmp_path_factory):
    """Installs doublethink without dependencies, since it pins an older driver."""
    folder = tmp_path_factory.mktemp("doublethink")
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps"]
    subprocess.run([*install, "--target", str(folder), DOUBLETHINK], check=True, timeout=DEADLINE_S)
    return folder


NO_TLS = pytest.mark.not_deployed("the driver has no working TLS on this loop")


@pytest.mark.parametrize(
    "loop",
    [
        "plain",
        "asyncio",
        "tornado",
        "trio",
        pytest.param("gevent", marks=NO_TLS),
        pytest.param("twisted", marks=NO_TLS),
    ],
)
def test_loop(loop, server):
    run_program(f"loop_{loop}.py", server)


def test_remodel(server):
    run_program("orm_remodel.py", server)


def test_doublethink(server, doublethink):
    run_program("orm_doublethink.py", server, [doublethink])
