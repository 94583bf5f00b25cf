"""The package counts as reinstalled while the file that REINSTALLED names exists."""

import os


def watch_file(module):
    plain = module._installation
    module._installation = lambda: None if os.access(os.environ["REINSTALLED"], os.F_OK) else plain()


CONSTANTS = {}
CHANGES = {"rewinddb.operating_system.late_imports": watch_file}
