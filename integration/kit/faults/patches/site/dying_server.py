"""The server is killed when it has applied a number of log entries, counted from the first with the word "doomed"."""

import os
import signal


def die_after_entries(module):
    apply, seen = module.Machine.apply, []

    def apply_and_die(machine, entries):
        apply(machine, entries)
        seen.extend(index for index, payload in entries if seen or b"doomed" in payload)
        if len(seen) >= int(os.environ["FATAL_ENTRY"]):
            os.kill(os.getpid(), signal.SIGKILL)

    module.Machine.apply = apply_and_die


CONSTANTS = {}
CHANGES = {"rewinddb.storage.machine": die_after_entries}
