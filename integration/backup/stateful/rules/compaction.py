"""Compaction of a vault's log, interrupted at any step, changes no recovery target.

At its real pace it takes a quarter of an hour, so this group runs only on request, with the patch `fast_compaction`.
The rules of the other groups then race with it.
"""

from rethinkdb import r

from integration.backup.stateful.machine import step
from integration.backup.stateful.rules.vaults import VAULTS, VaultRules
from integration.kit.waiting import wait_until

MAX_CHANGES = 8  # a merge, its filter and the deletion of its parts are five


class CompactionRules(VaultRules):
    share = 1.0
    has_compacted = False

    @step(weight=60, when=lambda self: not self.has_compacted and len(self.model.snapshots) > 3)
    def compact(self):
        """Writes until the archiver has crashed in its compaction, and the next one has deleted merged segments."""
        if not self.vaults:
            self.add_vaults()
        vault, changes = self.server.directory / self.vaults[0].name, self.choose(range(1, MAX_CHANGES + 1))
        self.log(f"crash the archiver of {vault.name} after {changes} changes by its compaction")
        (vault / "armed").write_text(str(changes))
        crash_file = (vault / "armed").rename(vault / "crash-after")
        self._write_until(lambda: not crash_file.exists())
        before = [path for path in (vault / "log").iterdir() if ".part-" not in path.name]
        self._write_until(lambda: not all(path.exists() for path in before))
        self.server.wait_for(VAULTS["state"].count("ok").eq(len(self.vaults)))
        self.has_compacted = True
        for _ in range(3):
            self.restore_from_vault()

    def _write_until(self, condition):
        """Adds log entries that the model does not see, since their number depends on timing."""
        name = f"{self.prefix}_noise"

        def is_met_or_write():
            if condition():
                return True
            self.server.run(r.db_create(name))
            self.server.run(r.db_drop(name))
            return False

        wait_until(is_met_or_write, "compaction", pause_s=0.3, tolerate=())
