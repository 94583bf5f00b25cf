"""Kept tables: an undrop that copies nothing equals the copy, and every backup that precedes it can restore it.

These rules run on a server that keeps every dropped table (the patch `eager_keeping`). A backup between a drop and its
undrop is the case that matters, because the log after it has none of the table's rows.
"""

from dataclasses import dataclass

from rethinkdb import r

from integration.backup.stateful.machine import read_tables, reql_table, step
from integration.backup.stateful.operations import KEYS, new_row
from integration.backup.stateful.oracle import ADMIN, USERS, Origin, Query, Snapshot, require, require_equal
from integration.backup.stateful.rules.erasure import ErasureRules
from integration.backup.stateful.rules.restore import RestoreRules, undroppable
from integration.backup.stateful.server import SYSTEM
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

VAULTS = SYSTEM.table("vaults")


@dataclass
class Backup:
    """databases: those that it covers, which are all of the history's unless it is partial."""

    image: str
    snapshot: Snapshot
    databases: tuple[str, ...]
    is_partial: bool


class KeepingRules(ErasureRules, RestoreRules):
    share = 1.0
    vault_name = None
    backups = ()

    def undrop_table(self, name, **fields):
        """Returns whether the server has copied nothing."""
        state = self.model.before_drop[name].tables[name]
        table = state.table
        self.log(f"undrop {name} {fields}")
        if not table.is_dropped:
            self.model.note_drop(table)
        done = self.server.job("restores", {"undrop": name, **fields})
        require_equal(done["rows"], len(state.rows), "undrop", "the reported rows")
        table.is_append_only, table.was_restored = state.is_append_only, True
        if table.is_dropped:
            table.is_dropped = False
            self.adopt_grants(table, self.limits(table))
        self.record_restore(table, state.rows)
        return "revived" in done

    def limits(self, table):
        return {user: self.model.permissions(user, table) for user in USERS}

    def drop(self, table):
        self.log(f"drop {table}")
        self.server.run(r.db(table.database).table_drop(table.name))
        self.model.note_drop(table)
        table.is_dropped = True
        self.commit()

    @step(weight=8, when=lambda self: len(self.model.tables) > 1)
    def back_up_between_drop_and_undrop(self):
        table = self.choose_table()
        has_rows = bool(table.rows)
        self.drop(table)
        self.take_backup(table.database)
        is_released = self.choose([False, False, False, True])
        if is_released:
            self.release_tables()
        is_revived = self.undrop_table(table.full_name)
        require(is_revived != is_released or not has_rows, "undrop", f"revived: {is_revived}")

    @step(weight=3)
    def replace_and_return(self):
        """The table that a restore replaces is kept too, and so is the one that replaces it in turn."""
        if not self.restore_in_place():
            return
        name = next(name for name, one in self.model.before_drop.items() if one is self.model.snapshots[-2])
        for _ in range(self.choose([1, 2])):
            self.undrop_table(name, replace=True)

    @step(weight=2, when=lambda self: len(self.model.tables) > 1)
    def undrop_an_earlier_life(self):
        """The kept rows are those of the latest drop, so they must not be used for an earlier one."""
        table = self.choose_table()
        name, first_rows = table.full_name, table.rows
        self.drop(table)
        first_drop = self.server.cli("undrop", name, "--list")["drops"][0]["drop"]
        self.undrop_table(name)
        if not table.is_append_only:
            query, row = Query(ADMIN), new_row(self.choose(KEYS)) | {"life": len(self.transcript)}
            self.log(f"replace {row} in {table}")
            self.server.run(reql_table(name).insert(row, conflict="replace"))
            table.write(query, row["id"], row)
            self.commit(query)
        self.drop(table)
        self.log(f"undrop {name} --drop {first_drop}")
        done = self.server.job("restores", {"to": f"before-drop:{name}@{first_drop}", "table": name})
        require("revived" not in done or table.rows == first_rows, "undrop", "the rows of a later drop were used")
        table.is_dropped = False
        self.adopt_grants(table, self.limits(table))
        self.record_restore(table, first_rows)

    @step(weight=2, when=undroppable)
    def release_tables(self):
        self.log("release the kept tables")
        request = self.server.directory / "release-tables"
        request.touch()
        wait_until(lambda: not request.exists(), "the release")

    @step(weight=2)
    def take_backup(self, database=None):
        if self.vault_name is None:
            self.vault_name = self.new_name(f"{self.prefix}_keeping")
            self.server.run(VAULTS.insert({"id": self.vault_name, "url": self.vault_url}))
        is_partial = self.choose([False, True])
        databases = (database or self.choose(self.model.databases),) if is_partial else self.model.databases
        request = {"vaults": [self.vault_name], "full": self.choose([False, True])}
        self.log(f"back up {databases if is_partial else 'everything'}, {request}")
        done = self.server.job("backups", request | ({"databases": list(databases)} if is_partial else {}))
        reported = sorted(name for name in done["tables_done"] if name.split(".")[0] in self.model.databases)
        expected = sorted(name for name in self.model.rows if name.split(".")[0] in databases)
        require_equal(reported, expected, "backup-report", "the tables of the backup")
        self.backups = (
            *self.backups,
            Backup(done["images"][0]["image"], self.model.snapshots[-1], databases, is_partial),
        )

    @property
    def vault_url(self):
        return (self.server.directory / self.vault_name).as_uri()

    @step(weight=4, when=lambda self: self.backups)
    def restore_from_backup(self):
        backup = self.choose(self.backups)
        if later := [one for one in self.model.snapshots if one.log_index > backup.snapshot.log_index]:
            self.check_backup(backup, self.choose_snapshot(later))

    def check_backup(self, backup, snapshot):
        """Restores a database from that backup and the log, under another name, and compares all of its tables."""
        database = self.choose(backup.databases)
        expected = {name: rows for name, rows in snapshot.rows.items() if name.startswith(f"{database}.")}
        if not expected:
            return
        copy = self.new_name(f"{self.prefix}_restored")
        self.log(f"restore {database} at index:{snapshot.log_index} from {backup.image}")
        request = {"to": f"index:{snapshot.log_index}", "vault": self.vault_name, "image": backup.image}
        self.server.job("restores", request | {"database": database, "as": {database: copy}})
        restored = {name.replace(copy, database): rows for name, rows in read_tables(self.server.run, [copy]).items()}
        self.server.run(r.db_drop(copy))
        self.commit(Query(ADMIN, Origin.RESTORE, is_single=False))
        require_equal(restored, expected, "backup-incomplete", f"{database} from {backup.image}")

    def finish(self):
        """Every backup restores the last state. A whole one does so on an empty machine, after an erasure."""
        super().finish()
        if not self.backups:
            return
        before_erasure = self.model.snapshots[-1]  # the replay ends before the entry that deletes the row
        self.erase()
        for backup in self.backups:
            if before_erasure.log_index > backup.snapshot.log_index:
                self.check_backup(backup, before_erasure)
            self.check_backup(backup, self.model.snapshots[-1])
        if whole := [one for one in self.backups if not one.is_partial]:
            self.check_new_server(self.choose(whole))

    def check_new_server(self, backup):
        self.log(f"restore the latest state from {backup.image} into a new directory")
        self.server.wait_for(VAULTS.get(self.vault_name)["gap"].eq(0))
        folder = self.server.directory / self.new_name(f"{self.prefix}_restored")
        self.server.command_line(
            "restore", "--to", "latest", "--vault", self.vault_url, "--image", backup.image, "--data-dir", folder
        )
        with ServerProcess(folder, "--no-http", "--readers", "0") as server, server.connect() as conn:
            restored = read_tables(lambda query: query.run(conn), self.model.databases)
        require_equal(restored, self.model.rows, "backup-incomplete", f"the new server from {backup.image}")

    def clean_up(self):
        if self.vault_name is not None:
            self.server.run(VAULTS.get(self.vault_name).delete())
        super().clean_up()
