"""A real standby for tests."""

import re

from integration.kit.faults.patches import patched
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, DEADLINE_S, ServerProcess
from rewinddb.app.standby.control import read_status
from rewinddb.app.standby.files import StandbyFiles


def wait_until_promoted(process):
    """Waits for the ready line of a standby, which has no `port` until then."""
    process._is_standby = False
    process._wait_until_ready(DEADLINE_S)


class Standby:
    """With the default patch, a vault counts as quiet after a second. It is killed on leaving a `with` block."""

    def __init__(self, directory, url, *flags, command=COMMAND, patches=("fast_standby",)):
        self.directory, self.files, self._command = directory, StandbyFiles(directory), patched(command, *patches)
        self._flags = ("--bootstrap-vault", url, "--standby", "--readers", "0", *flags)
        self.process = ServerProcess(directory, *self._flags, command=self._command)

    def crash(self):
        self.process.kill()
        wait_until(lambda: self.status().state in ("stopped", "promoted"), "the end of the standby's job")
        self.process = ServerProcess(self.directory, *self._flags, command=self._command)

    def status(self):
        return read_status(self.files)

    def wait_for(self, log_index):
        try:
            wait_until(lambda: (now := self.status()).healthy and now.log_index >= log_index, f"entry {log_index}")
        except AssertionError as error:
            error.add_note(f"{self.status()}\n{self.process.output}")
            raise

    def port(self, purpose):
        return int(re.search(rf"{purpose} on port (\d+)", self.process.output)[1])

    def connect(self):
        wait_until_promoted(self.process)
        return self.process.connect()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.process.kill()
