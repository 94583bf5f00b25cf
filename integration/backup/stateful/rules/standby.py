"""A standby follows the whole history, and equals the model once it is promoted at the end."""

import shutil

from rethinkdb import r

from integration.backup.stateful.machine import Machine, by_key, read_tables, reql_table, step, time_text
from integration.backup.stateful.oracle import require, require_equal
from integration.backup.stateful.server import SYSTEM
from integration.kit.aging import VAULT_NAME
from integration.kit.server_watch import tracebacks
from integration.kit.standbys import Standby
from integration.kit.waiting import wait_until
from rewinddb.app.standby.control import promote


def followed_vault(machine):
    if machine.server.aging is not None:
        return VAULT_NAME
    return next((vault.name for vault in getattr(machine, "vaults", ()) if vault.kept), None)


def first_archived_index(vault_directory):
    return min(int(one.name[:16], 16) for one in vault_directory.glob("log/0*"))


class StandbyRules(Machine):
    """The server outlives the promotion, so the standby's URL is a link that then leads to a copy of the vault."""

    share = 0.1
    standby = None

    @step(weight=60, when=lambda self: self.standby is None and followed_vault(self))
    def start_standby(self):
        self.is_delayed, self.followed = self.choose([False, True]), SYSTEM.table("vaults").get(followed_vault(self))
        self.log(f"start a standby, delayed={self.is_delayed}")
        self.steps_back = self.choose(range(6))  # Hypothesis allows no choices in `finish`
        self.link = self.server.directory / f"{self.prefix}_link"
        self.link.symlink_to(self.server.run(self.followed["url"]).removeprefix("file://"))
        flags = ("--delay", "1h") if self.is_delayed else ()
        standby = Standby(self.link.with_suffix(".data"), self.link.as_uri(), *flags, command=self.server.command)
        self.standby = self.server.companions.enter_context(standby)
        self.wait_for_standby(0)

    @step(weight=2, when=lambda self: self.standby is not None)
    def crash_standby(self):
        self.log("kill -9 and restart the standby")
        self.check_standby_log()
        self.standby.crash()

    def finish(self):
        super().finish()
        if self.standby is None:
            return
        self.commit()
        snapshots = self.model.snapshots
        self.server.wait_for(self.followed["shipped_index"].default(0) >= snapshots[-1].log_index)
        self.wait_for_standby(snapshots[-1].log_index)
        copy = self.freeze_vault()
        oldest = min(int(one.parent.name.split("-")[1]) for one in copy.glob("images/*/manifest"))
        logged = first_archived_index(copy)
        reached = max(oldest, logged, self.standby.status().log_index)
        if (
            self.is_delayed
            and logged <= oldest + 1
            and (ahead := [one for one in snapshots if one.log_index > reached])
        ):
            snapshot = ahead[-1 - self.steps_back % len(ahead)]
            target = time_text(snapshot.time_ms) if self.steps_back % 2 else f"index:{snapshot.log_index}"
        else:
            snapshot, target = snapshots[-1], "latest"
        if snapshot.log_index == snapshots[-1].log_index:  # the log may end before its time
            target = "latest"
        self.log(f"promote the standby to {target}")
        promote(self.standby.files, target, self.log)
        with self.standby, self.standby.connect() as conn:
            rows = read_tables(lambda query: query.run(conn), self.model.databases)
            require_equal(rows, snapshot.rows, "standby", "the promoted standby differs from the model")
            for name, table in ((name, reql_table(name)) for name in rows):
                for index in table.index_list().run(conn):
                    found = table.between(r.minval, r.maxval, index=index)
                    expected = self.server.run(found) if target == "latest" else None
                    entries = by_key(found.run(conn))  # fails unless the index is ready
                    require(expected is None or entries == by_key(expected), "standby", f"{index} of {name} differs")
            self.check_standby_log()

    def wait_for_standby(self, log_index):
        """A delayed standby stays behind, so retention can delete the log that it needs. It then reports that gap."""

        def follows_or_reports_gap():
            status = self.standby.status()
            if f"lacks the log after entry {status.log_index}." in status.detail:
                return not status.healthy and status.log_index + 1 < first_archived_index(self.link)
            return status.healthy

        if self.is_delayed:
            wait_until(follows_or_reports_gap, lambda: f"the delayed standby: {self.standby.status()}")
        else:
            self.standby.wait_for(log_index)

    def freeze_vault(self):
        """Returns the copy. Compaction must not run during the copying."""
        self.server.run(self.followed.update({"pause": True}))
        self.server.wait_for(self.followed["state"] == "paused")
        copy = shutil.copytree(self.link, self.link.with_suffix(".copy"))
        (new := self.link.with_suffix(".new")).symlink_to(copy)
        new.replace(self.link)
        self.server.run(self.followed.update({"pause": False}))
        self.server.wait_for(self.followed["state"] == "ok")
        return copy

    def check_standby_log(self):
        found = tracebacks(self.standby.process.lines)
        require(not found, "traceback", "\n".join(found))
