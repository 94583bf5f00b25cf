"""Vaults: settings stay as they were set, retention expires exactly the old backups, and the rest can be restored."""

from dataclasses import dataclass, field

from rethinkdb import r

from integration.stateful.machine import Machine, step
from integration.stateful.oracle import ADMIN, USERS, Origin, Query, Snapshot, Table, require, require_equal
from integration.stateful.server import SYSTEM

VAULTS = SYSTEM.table("vaults")


@dataclass
class Backup:
    name: str
    snapshot: Snapshot


@dataclass
class Vault:
    name: str
    settings: dict
    kept: list[Backup] = field(default_factory=list)
    expired: list[Backup] = field(default_factory=list)

    def expire(self):
        keep = (self.settings["retention"] or {}).get("keep_images", len(self.kept))
        while len(self.kept) > keep:
            self.expired.append(self.kept.pop(0))


def has_vaults(machine):
    return bool(machine.vaults)


def has_backups(machine):
    return any(vault.kept for vault in machine.vaults)


class VaultRules(Machine):
    share = 0.06
    vaults = ()

    @step(weight=30, when=lambda self: not self.vaults)
    def add_vaults(self):
        """Changes them at once, while the server is storing what it found at their locations."""
        names = [self.new_name(f"{self.prefix}_vault") for _ in range(self.choose([2, 1]))]
        self.log(f"add vaults {names}")
        self.server.run(VAULTS.insert([{"id": name, "url": (self.server.directory / name).as_uri()} for name in names]))
        self.vaults = [Vault(name, {"retention": None, "required": True}) for name in names]
        self.change_vault()
        self.back_up()

    @step(weight=4, when=has_vaults)
    def change_vault(self):
        chosen = self.choose([self.vaults, self.vaults[:1]])
        retentions = [{"retention": retention} for retention in ({"keep_images": 1}, {"keep_images": 2}, None)]
        changes = self.choose([*retentions, {"required": False}, {"required": True}])
        for vault in chosen:
            self.log(f"set {changes} in {vault.name}")
            result = self.server.run(VAULTS.get(vault.name).update(changes))
            require(not result["errors"], "vault-settings", result.get("first_error"))
            vault.settings |= changes

    @step(weight=8, when=has_vaults)
    def back_up(self):
        """Retention is applied after each backup."""
        backup = Backup(self.new_name(f"{self.prefix}_backup"), self.model.snapshots[-1])
        self.log(f"take {backup.name}")
        self.server.job("backups", {"name": backup.name})
        for vault in self.vaults:
            vault.kept.append(backup)
        self.expire()

    @step(weight=3, when=has_vaults)
    def expire(self):
        self.log("expire")
        self.server.job("backup_tasks", {"task": "expire"})
        self.server.job("backup_tasks", {"task": "look"})
        self.server.wait_for(SYSTEM.table("backup_tasks").filter(r.row["finished"].eq(None)).is_empty())
        rows = {row["name"]: row for row in self.server.run(SYSTEM.table("backups"))}
        for vault in self.vaults:
            vault.expire()
            images = {
                backup.name: next(image for image in rows[backup.name]["images"] if image["vault"] == vault.name)
                for backup in (*vault.kept, *vault.expired)
            }
            actual = {name: (bool(image.get("expired")), bool(image.get("lost"))) for name, image in images.items()}
            expected = {backup.name: (backup in vault.expired, False) for backup in (*vault.kept, *vault.expired)}
            require_equal(actual, expected, "expiry", f"(expired, lost) in {vault.name}")
            stored = self.server.run(SYSTEM.table("vault_contents").get(vault.name)["images"].count())
            require_equal(stored, len(vault.kept), "expiry", f"images in {vault.name}")

    @step(weight=6, when=has_backups)
    def restore_from_vault(self):
        """Any point since the oldest backup that is left can be restored."""
        vault = self.choose(vault for vault in self.vaults if vault.kept)
        later = [one for one in self.model.snapshots if one.time_ms > vault.kept[0].snapshot.time_ms]
        snapshot = self.choose_snapshot(later) if later else self.model.snapshots[-1]
        name, state = self.choose(snapshot.tables.items())
        copy = Table(
            state.table.database, self.new_name("copy"), is_append_only=state.is_append_only, source=state.table
        )
        target = self.choose_target(snapshot) if later else "latest"
        self.log(f"restore {name} at {target} from {vault.name} as {copy}")
        self.server.job("restores", {"to": target, "vault": vault.name, "table": name, "as": {name: copy.full_name}})
        self.model.all_tables.append(copy)
        self.adopt_grants(copy, {user: self.model.permissions(user, state.table) for user in USERS})
        query = Query(ADMIN, Origin.RESTORE, is_single=False)
        copy.replace_rows(query, state.rows)
        self.commit(query)

    @step(when=lambda self: len(self.vaults) > 1)
    def remove_vault(self):
        vault = self.vaults.pop()
        self.log(f"remove {vault.name}")
        self.server.run(VAULTS.get(vault.name).delete())

    def check_state(self):
        super().check_state()
        if self.vaults:
            actual = {row.pop("name"): row for row in self.server.run(VAULTS.pluck("name", "retention", "required"))}
            require_equal(actual, {vault.name: vault.settings for vault in self.vaults}, "vault-settings", "vaults")

    def clean_up(self):
        if self.vaults:
            self.server.run(VAULTS.delete())
        super().clean_up()
