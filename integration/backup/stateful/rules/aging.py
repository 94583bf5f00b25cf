"""An aged server, which goes on aging. Its vault has the whole past of a history, so no other rule may notice."""

from contextlib import nullcontext

from integration.backup.stateful.machine import step, time_text
from integration.backup.stateful.operations import KEYS, REPEATABLE
from integration.backup.stateful.oracle import USERS
from integration.backup.stateful.rules.undo import Undo, UndoRules


class AgingRules(UndoRules):
    has_replaced_member = False

    def set_up(self):
        """The rows are older than the log, and in some histories older than every checkpoint and base backup."""
        super().set_up()
        if self.choose([False, False, True]):
            self.log("expire all checkpoints and backups")
            self.server.aging.expire_history()
            self.model.queries.clear()
            self.model.snapshots.clear()
            self.commit()
            self.run_write(USERS[0], self.model.tables[-1], KEYS, REPEATABLE[0])
        else:
            self.trim_log()

    @step()
    def trim_log(self):
        self.log("trim the log")
        self.server.aging.trim_log()
        self.commit()

    @step(weight=2)
    def undo_user_after_checkpoints_expired(self):
        """The user is at work before and after the start of the local history."""
        user = self.choose(USERS)
        self.work_as(user)
        self.log("expire the checkpoints")
        self.server.aging.expire_checkpoints()
        self.run_undo(self.work_as(user))

    @step()
    def write_during_vault_outage(self):
        with self.outage(self.choose(["paused", "hanging"])):
            self.write()

    @step(weight=2, when=lambda self: not self.has_replaced_member and getattr(self, "branch", None) is None)
    def replace_member(self):
        """A new member joins by snapshot and leads, perhaps while the vault is away. Branches would not move to it."""
        server, user = self.server, self.choose(USERS)
        old, self.has_replaced_member = server.member, True
        with self.outage(self.choose(["paused", "hanging", None])):
            self.work_as(user)
            self.log("a member joins")
            new = server.add_member()
            undo = self.work_as(user)
            self.log("the new member leads")
            server.aging.lead(new)
            server.use(new)
        server.wait_for_vaults()
        self.log("remove the old member")
        server.aging.remove(old)
        self.commit()
        self.run_undo(undo)

    def outage(self, kind):
        if kind is None:
            return nullcontext()
        self.log(f"the vault is {kind} meanwhile")
        return self.server.aging.vault_paused() if kind == "paused" else self.server.aging.vault_hanging()

    def work_as(self, user):
        """Writes to every table, and returns the `undo --by` of that."""
        self.commit()
        known, since_ms = len(self.model.queries), self.model.snapshots[-1].time_ms + 1
        for table in self.model.tables:
            self.run_write(user, table, KEYS, self.choose(REPEATABLE))
        self.commit()
        request = {"user": user, "since": time_text(since_ms), "until": time_text(self.model.snapshots[-1].time_ms)}
        return Undo(request, self.model.queries[known:])
