"""Starts the command. Its code is in another module, since worker processes cannot import a package's `__main__`."""

import sys

from integration.consensus.chaos.command import main

sys.exit(main())
