"""Bad deployments: one shape from several hosts among other writes, undone by period, address and field."""

from integration.backup.stateful.machine import step, time_text
from integration.backup.stateful.operations import COUNTER, FLAG, INSERT, KEYS, REPEATABLE, TOGGLE_AND_ADD
from integration.backup.stateful.oracle import ADMIN, USERS, require, require_equal
from integration.backup.stateful.rules.undo import Undo, UndoRules, undoable
from integration.kit.client_addresses import ADDRESSES

SELECTIONS = [
    {kind: names} for kind in ("only_fields", "ignore_fields") for names in ([FLAG], [COUNTER], [FLAG, COUNTER])
]


class DeploymentRules(UndoRules):
    @step(weight=2)
    def undo_deployment(self):
        user, table, label = self.choose([ADMIN, USERS[0]]), self.choose_table(), self.new_name("release")
        addresses = self.deploy(user, table, label)
        targets = list(addresses)
        lines = [
            line for line in self.list_writes({"fold": True, "user": user}) if line["text"].startswith(f"{label}: ")
        ]
        require_equal(sum(line["queries"] for line in lines), len(targets), "writes-fold", f"queries in {lines}")
        require(len(lines) == 1 or len(set(addresses.values())) <= 3, "writes-fold", f"not folded: {lines}")
        if not targets:
            return
        request, kept = {"queries": [line["query"] for line in lines]}, self.choose(targets)
        if first := self.choose([None, kept, targets[0]]):
            request["since"], targets = time_text(first.start_ms + 1), targets[targets.index(first) :]
        if last := self.choose([None, kept, targets[-1]]):
            request["until"], targets = time_text(last.end_ms), targets[: targets.index(last) + 1]
        if address := self.choose([None, None, addresses[kept]]):
            request["address"], targets = address, [query for query in targets if addresses[query] == address]
        for fields in (self.choose(SELECTIONS), {})[self.choose([0, 0, 1]) :]:
            self.run_undo(Undo(request | fields, targets, user=self.choose_user(targets)), is_line=True)

    @step(weight=2, when=undoable)
    def undo_fields(self):
        undo = self.select_queries()
        undo.request |= self.choose(SELECTIONS)
        self.run_undo(undo)

    def deploy(self, user, table, label):
        """Returns the address of each query of the shape. Another user sends the same text meanwhile."""
        addresses = {}
        self.run_write(ADMIN, table, KEYS, INSERT)
        for address in (*ADDRESSES, *ADDRESSES[: self.choose([0, 2])]):
            known, keys = len(self.model.queries), (self.choose(KEYS),)
            self.run_write(user, table, keys, TOGGLE_AND_ADD, address=address, query_label=label)
            addresses |= dict.fromkeys(self.model.queries[known:], address)
            if other := self.choose([None] * 6 + [TOGGLE_AND_ADD, *REPEATABLE]):
                self.run_write(USERS[1], table, keys, other, address=address, query_label=label)
        return addresses
