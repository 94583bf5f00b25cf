"""Each sync of the log is reported late, so that a leader's followers commit and apply entries before it does."""

import threading

DELAY_S = 0.05


def delay_syncs(module):
    synced, lock = module.Node._synced, threading.Lock()

    def report(node):
        with lock:
            synced(node)

    module.Node._synced = lambda node: threading.Timer(DELAY_S, report, [node]).start()


CONSTANTS = {}
CHANGES = {"rewinddb.consensus.node": delay_syncs}
