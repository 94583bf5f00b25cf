"""The official Python driver over each of its loops, and ORMs of PyPI, each in a small program of its own."""

import subprocess
import sys

import pytest

from integration import DEADLINE_S
from integration.proxy.driver_programs import run_program

DOUBLETHINK = "doublethink==0.4.10"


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
