"""Runs the programs in `drivers/`."""

import os
import subprocess
import sys
from pathlib import Path

from integration import DEADLINE_S

PROGRAMS = Path(__file__).parent / "drivers" / "python"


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
