"""`python -m integration.kit.faults.proving_server HOW serve ...`: a server whose jobs wait only briefly for a proof.

With HOW `credulous`, every barrier passes at once, which shows that a test depends on the proofs.
"""

import runpy
import sys

SOUND, CREDULOUS = "sound", "credulous"
PROOF_S = 8.0


def alter(how):
    from rewinddb.migration.replication.replicator import Replicator
    from rewinddb.migration.replication.service import ReplicationService
    from rewinddb.migration.replication.worker.messages import BarrierPassed, Delays, RequestBarrier

    ReplicationService.delays, send = Delays(proof_s=PROOF_S), Replicator._send

    def pass_at_once(self, command):
        if not isinstance(command, RequestBarrier):
            send(self, command)
            return
        for key in command.tables:
            self.on_event(BarrierPassed(key, self.tables[key].feed, command.number))

    if how == CREDULOUS:
        Replicator._send = pass_at_once


if __name__ == "__main__":
    from rewinddb.app import daemon

    how, install = sys.argv.pop(1), daemon.install_reactor

    def install_reactor():
        loop = install()
        alter(how)
        return loop

    daemon.install_reactor = install_reactor
    runpy.run_module("rewinddb", run_name="__main__")
