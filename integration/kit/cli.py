"""Runs the `rewinddb` command line in the test's own process, which saves the start of an interpreter.

Use a subprocess where the process is the subject (signals, pipes, a terminal, the environment), and from any thread but
the main one: a command replaces the standard streams of the whole process while it runs.
"""

import os
import signal
import sys
from contextlib import chdir
from unittest import mock

from click.testing import CliRunner

from rewinddb.cli.main import main

HANDLED_SIGNALS = (signal.SIGTERM, signal.SIGHUP)


def run_cli(*arguments, expect=0, cwd=".", stdin=None):
    """Runs a command, checks its exit code, and returns click's `Result`. expect: a code, or a tuple of codes."""
    words = list(map(str, arguments))
    handlers = {number: signal.getsignal(number) for number in HANDLED_SIGNALS}
    try:
        with mock.patch.dict(os.environ), mock.patch.object(sys, "argv", ["rewinddb", *words]), chdir(cwd):
            result = CliRunner().invoke(main, words, stdin, prog_name="rewinddb", catch_exceptions=False)
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    expected = expect if isinstance(expect, tuple) else (expect,)
    assert result.exit_code in expected, (result.exit_code, result.stdout, result.stderr)
    return result
