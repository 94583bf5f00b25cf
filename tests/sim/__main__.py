"""Starts the command. Its code is in another module, since worker processes cannot import a package's `__main__`."""

import sys

from tests.sim.command import main

sys.exit(main(sys.argv[1:]))
