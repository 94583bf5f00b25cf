"""Starts the tools of the official Python driver, such as `rethinkdb-dump`."""

import sys

# The tools pass their connections to child processes, which must therefore be forked. Python's default is not to.
PROGRAM = (
    "import multiprocessing, sys; multiprocessing.set_start_method('fork'); "
    "from rethinkdb._{} import main; sys.exit(main())"
)


def driver_tool(name):
    """Returns the command line of `rethinkdb-NAME`."""
    return [sys.executable, "-c", PROGRAM.format(name.replace("-", "_"))]
