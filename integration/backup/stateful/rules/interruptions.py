"""A backup, consolidation or expiry that dies at any step leaves every listed point restorable, and can be repeated.

This group runs only on request, on a server with the patch `fast_compaction`.
"""

from integration.backup.stateful.machine import step
from integration.backup.stateful.oracle import require, require_equal
from integration.backup.stateful.rules.vaults import Backup, VaultRules
from integration.backup.stateful.server import SYSTEM, JobFailed

MAX_CHANGES = {"backup": 3, "consolidate": 3, "expire": 12}  # of a vault with two tables and a chain of two


class InterruptionRules(VaultRules):
    share = 1.0
    has_interrupted = False

    @step(weight=60, when=lambda self: not self.has_interrupted and len(self.model.snapshots) > 3)
    def interrupt_jobs(self):
        """Each job has work to do: there is a chain to consolidate, and the result lets it expire."""
        if not self.vaults:
            self.add_vaults()
        vault = self.vaults[0]
        self.set_vault(vault, {"retention": None})  # so that no expiry starts by itself
        self.back_up()
        self._interrupt(vault, "backup", "backups", {"full": self.choose([False, True])})
        while vault.kept[-1].parent is None:
            self.back_up()
        self._interrupt(vault, "consolidate", "backup_tasks", {"task": "consolidate"})
        self.consolidate()
        self.set_vault(vault, {"retention": {"keep_images": 1}})
        self._interrupt(vault, "expire", "backup_tasks", {"task": "expire"})
        self.expire()
        self.has_interrupted = True

    def _interrupt(self, vault, action, table, request):
        changes, file = self.choose(range(1, MAX_CHANGES[action] + 1)), self.server.directory / vault.name / "crash-job"
        self.log(f"{action} in {vault.name}: crash after {changes} changes")
        file.write_text(str(changes))
        try:
            self.server.job(table, {**request, "vaults": [vault.name]})
        except JobFailed:
            has_failed = True
        else:
            has_failed = False
        require_equal(has_failed, not file.exists(), "interruption", f"whether {action} failed")
        file.unlink(missing_ok=True)
        self._adopt_listing(vault, action, has_failed)
        self.restore_listed_point(vault)

    def _adopt_listing(self, vault, action, has_failed):
        """The job may have had all of its effect, a part or none."""
        self.server.job("backup_tasks", {"task": "look"})
        listing = self.server.run(SYSTEM.table("vault_contents").get(vault.name))
        listed, known = {one["image"]: one for one in listing["images"]}, {one.image: one for one in vault.kept}
        require(not listing["damaged"] and not any(one["damage"] for one in listed.values()), "interruption", listing)
        needed = vault.kept[-1].chain if action == "expire" else vault.kept
        require(all(one.image in listed for one in needed), "interruption", f"a needed backup is gone: {listing}")
        for backup in [one for one in vault.kept if one.image not in listed]:
            vault.kept.remove(backup)
            vault.expired.append(backup)
        for image in listed.keys() - known.keys():
            is_backup, parent = action == "backup", listed[image]["depends_on"]
            snapshot = self.model.snapshots[-1] if is_backup else vault.kept[-1].snapshot
            vault.kept.append(Backup(image, snapshot, parent and known[parent], has_job=is_backup and not has_failed))
