"""Runs the commands that dump, restore, import and export."""

import subprocess

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from rewinddb.app.server_process import COMMAND


def command(server, subcommand, *arguments, cwd, expect=0, data=None, binary=False):
    """Runs a subcommand and returns its standard output and error. With `data`, it is a process that reads a pipe."""
    words = [subcommand, "-c", f"127.0.0.1:{server.port}", *map(str, arguments)]
    if data is None:
        result = run_cli(*words, expect=expect, cwd=cwd)
        output, errors = result.stdout_bytes, result.stderr_bytes
    else:
        done = subprocess.run([*COMMAND, *words], cwd=cwd, input=data, capture_output=True, timeout=DEADLINE_S)
        output, errors = done.stdout, done.stderr
        assert done.returncode == expect, (done.returncode, output, errors)
    return output if binary else output.decode(), errors.decode()
