"""Vaults: settings stay as they were set, retention keeps exactly the needed chains, and these can be restored."""

from dataclasses import dataclass, field

from rethinkdb import r

from integration.backup.stateful.machine import Machine, step
from integration.backup.stateful.oracle import ADMIN, USERS, Origin, Query, Snapshot, Table, require, require_equal
from integration.backup.stateful.server import SYSTEM
from integration.kit.aging import VAULT_NAME

VAULTS = SYSTEM.table("vaults")
OWN_VAULTS = VAULTS.filter(r.row["name"] != VAULT_NAME)  # an aged server has one that outlasts the histories


@dataclass
class Backup:
    """A base backup in one vault.

    parent: the backup that it depends on. has_job: whether it has a row in `backups`, unlike a consolidated one.
    """

    image: str
    snapshot: Snapshot
    parent: Backup | None = None
    has_job: bool = True

    @property
    def chain(self):
        return [self] if self.parent is None else [*self.parent.chain, self]


@dataclass
class Vault:
    """since_ms: the log is complete from this time on. Older backups may remain as ancestors of newer ones."""

    name: str
    settings: dict
    kept: list[Backup] = field(default_factory=list)
    expired: list[Backup] = field(default_factory=list)
    since_ms: int = 0

    def expire(self):
        covered = self.kept[-(self.settings["retention"] or {}).get("keep_images", len(self.kept)) :]
        needed = {one.image for backup in covered for one in backup.chain}
        self.expired += [backup for backup in self.kept if backup.image not in needed]
        self.kept = [backup for backup in self.kept if backup.image in needed]
        self.since_ms = max(self.since_ms, covered[0].snapshot.time_ms)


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
            self.set_vault(vault, changes)

    def set_vault(self, vault, changes):
        self.log(f"set {changes} in {vault.name}")
        result = self.server.run(VAULTS.get(vault.name).update(changes))
        require(not result["errors"], "vault-settings", result.get("first_error"))
        vault.settings |= changes

    @step(weight=8, when=has_vaults)
    def back_up(self):
        """Retention is applied after each backup."""
        is_full, snapshot = self.choose([False, False, True]), self.model.snapshots[-1]
        self.log(f"back up, full={is_full}")
        images = {image["vault"]: image for image in self.server.job("backups", {"full": is_full})["images"]}
        for vault in self.vaults:
            image, parent = images[vault.name], None
            has_only_new_tables = "much of the data" in (image["full_because"] or "")
            if vault.kept and not is_full and not has_only_new_tables:
                parent = vault.kept[-1]
            require_equal(image["depends_on"], parent and parent.image, "chain", f"{image} in {vault.name}")
            vault.kept.append(Backup(image["image"], snapshot, parent))
        self.expire()

    @step(weight=4, when=has_backups)
    def consolidate(self):
        self.log("consolidate")
        results = self.server.job("backup_tasks", {"task": "consolidate"})["result"]
        for vault in self.vaults:
            newest, made = vault.kept[-1], results[vault.name]["images"]
            expected = [] if newest.parent is None else [newest.image]
            require_equal([image["parent"] for image in made], expected, "chain", f"consolidated in {vault.name}")
            vault.kept += [Backup(image["image"], newest.snapshot, has_job=False) for image in made]
        self.expire()

    @step(weight=3, when=has_vaults)
    def expire(self):
        self.log("expire")
        self.server.job("backup_tasks", {"task": "expire"})
        self.server.job("backup_tasks", {"task": "look"})
        self.server.wait_for(SYSTEM.table("backup_tasks").filter(r.row["finished"].eq(None)).is_empty())
        images = [image for row in self.server.run(SYSTEM.table("backups")) for image in row["images"]]
        for vault in self.vaults:
            vault.expire()
            own = [image for image in images if image["vault"] == vault.name]
            actual = {image["image"]: (bool(image.get("expired")), bool(image.get("lost"))) for image in own}
            jobs = [backup for backup in (*vault.kept, *vault.expired) if backup.has_job]
            expected = {one.image: (one in vault.expired, False) for one in jobs}
            require_equal(actual, expected, "expiry", f"(expired, lost) in {vault.name}")
            listed = self.server.run(SYSTEM.table("vault_contents").get(vault.name)["images"])
            stored = {image["image"]: (image["depends_on"], image["damage"]) for image in listed}
            expected = {backup.image: (backup.parent and backup.parent.image, None) for backup in vault.kept}
            require_equal(stored, expected, "expiry", f"images in {vault.name}")

    @step(weight=6, when=has_backups)
    def restore_from_vault(self):
        """Any point since the oldest backup that the policy covers can be restored."""
        vault = self.choose(vault for vault in self.vaults if vault.kept)
        later = [one for one in self.model.snapshots if one.time_ms > vault.since_ms]
        snapshot = self.choose_snapshot(later) if later else self.model.snapshots[-1]
        self.restore_copy(vault, snapshot, self.choose_target(snapshot) if later else "latest")

    @step(weight=6, when=has_backups)
    def restore_listed_point(self, vault=None):
        """Every listed backup can be restored, also one that remains only as an ancestor, and every listed range."""
        vault = vault or self.choose(vault for vault in self.vaults if vault.kept)
        listing = self.server.run(SYSTEM.table("vault_contents").get(vault.name))
        snapshots = {backup.image: backup.snapshot for backup in vault.kept}
        points = [(image["log_index"], snapshots[image["image"]]) for image in reversed(listing["images"])]
        for span in listing["ranges"]:
            inside = range(span["first_index"], span["last_index"] + 1)
            points += [(one.log_index, one) for one in self.model.snapshots if one.log_index in inside]
        log_index, snapshot = self.choose(points)
        self.restore_copy(vault, snapshot, f"index:{log_index}")

    def restore_copy(self, vault, snapshot, target):
        name, state = self.choose(snapshot.tables.items())
        copy = Table(
            state.table.database, self.new_name("copy"), is_append_only=state.is_append_only, source=state.table
        )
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
            actual = {
                row.pop("name"): row for row in self.server.run(OWN_VAULTS.pluck("name", "retention", "required"))
            }
            require_equal(actual, {vault.name: vault.settings for vault in self.vaults}, "vault-settings", "vaults")

    def clean_up(self):
        if self.vaults:
            self.server.run(OWN_VAULTS.delete())
        super().clean_up()
