"""Each commit of a change stream equals a model, on the deployment and through everything that can happen to it.

Several seeds share a deployment and its faults. Each has a database, a user and a consumer of its own.
"""

import random
from bisect import bisect_left
from itertools import count

import pytest
import yaml
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.standbys import Standby, wait_until_promoted
from integration.kit.vaults import SYSTEM, vault
from integration.kit.waiting import wait_until
from tests.reql.feeds.change_stream.mirror import apply, clone


class Site:
    """Where the clients connect: the deployment's balancer, and later its successor."""

    def __init__(self, deployment):
        self.deployment, self.connect, self.flags = deployment, deployment.connect, deployment.client_flags
        self.conn = self.connect()
        self.faults = self.purged_index = 0

    def run(self, query, **options):
        result = query.run(self.conn, **options)
        assert "first_error" not in str(result)
        return result

    def command(self, *words):
        run_cli(*words, *self.flags)

    def log_index(self):
        return self.run(SYSTEM.table("recovery_targets").get("latest")["log_index"])

    def transfer(self):
        self.deployment.make_leader(self.deployment.followers()[0])
        self._recover()

    def kill_leader(self):
        leader = self.deployment.leader()
        leader.kill()
        leader.start()
        self.deployment.wait_for_voters(3)
        self._recover()

    def switch_over(self, standby):
        standby.wait_for(0)
        self.command("demote")
        run_cli("standby", "promote", "--data-dir", standby.directory)
        wait_until_promoted(standby.process)
        self.connect = lambda **login: standby.process.connect(password=self.deployment.login["password"], **login)
        self.flags = "-c", f"127.0.0.1:{standby.process.port}", "--password-file", self.deployment.password_file
        self._recover()

    def _recover(self):
        self.faults += 1
        self.conn = self.connect()
        wait_until(lambda: vault(self.conn, "deployed")["state"] == "ok", "the archiver")


class Database:
    """Changes a database and its model. `states[n]` is the model after step n, which ended at `indexes[n]`."""

    def __init__(self, site, seed):
        self.site, self.rng, self.name = site, random.Random(seed), f"seed{seed}"
        self.db, self.numbers = r.db(self.name), count(100)
        self.tables, self.states, self.indexes, self.erased = {}, [], [], []
        site.run(r.db_create(self.name))
        site.run(SYSTEM.table("users").insert({"id": self.name, "password": site.deployment.login["password"]}))
        site.run(r.grant(self.name, {"read": True, "history": True}))  # also for the time without `read`
        for step in (self.create, self.create, self.write):
            step()

    def _record(self):
        self.states.append(clone(self.tables))
        self.indexes.append(self.site.log_index())

    def _some_table(self):
        return self.rng.choice(sorted(self.tables))

    def _free_name(self):
        return self.rng.choice(sorted(set("abcde") - self.tables.keys()))

    def create(self):
        self.site.run(self.db.table_create(name := self._free_name()))
        self.tables[name] = {}
        self._record()

    def write(self):
        writes = []
        for _ in range(self.rng.randint(2, 12)):
            name, key = self._some_table(), self.rng.choice([*range(8), "x", "é"])
            row = self.rng.choice([None, {"id": key}, {"id": key, "v": None}, {"id": key, "v": next(self.numbers)}])
            writes.append(self.db.table(name).get(key).replace(row))
            self.tables[name] = {key: one for key, one in (self.tables[name] | {key: row}).items() if one}
        self.site.run(r.expr(writes), atomic=True)
        self._record()

    def _insert(self):
        name, row = self._some_table(), {"id": next(self.numbers)}
        self.site.run(self.db.table(name).insert(row))
        self.tables[name][row["id"]] = row
        self._record()
        return name, row

    def rename(self):
        old, new = self._some_table(), self._free_name()
        self.site.run(self.db.table(old).config().update({"name": new}))
        self.tables[new] = self.tables.pop(old)
        self._record()

    def move_out_and_in(self):
        rows = self.tables.pop(name := self._some_table())
        self.site.run(self.db.table(name).config().update({"db": "test", "name": self.name}))
        self._record()
        self.site.run(r.table(self.name).insert(row := {"id": next(self.numbers)}))
        self.site.run(r.table(self.name).config().update({"db": self.name, "name": (name := self._free_name())}))
        self.tables[name] = rows | {row["id"]: row}
        self._record()

    def drop_and_undrop(self):
        rows = self.tables.pop(name := self._some_table())
        self.site.run(self.db.table_drop(name))
        self._record()
        self.site.command("undrop", f"{self.name}.{name}")
        self.tables[name] = rows
        self._record()

    def restore(self):
        name, target, before = self._some_table(), self.site.log_index(), clone(self.tables)
        self.write()
        self.site.command("restore", "--to", f"index:{target}", "-i", f"{self.name}.{name}", "--replace")
        self.tables[name] = before[name]
        self._record()

    def undo(self):
        since = f"index:{self.site.log_index()}"
        name, row = self._insert()
        request = [since, "latest", {"tables": [f"{self.name}.{name}"], "each": True, "limit": 1}]
        self.site.command("undo", self.site.run(SYSTEM.table("writes").get(request)["writes"][0]["query"]))
        del self.tables[name][row["id"]]
        self._record()

    def erase(self, *flags):
        name, row = self._insert()
        self.write()
        self.site.command("erase", f"{self.name}.{name}", row["id"], *flags)
        self.erased.append(self.tables[name].pop(row["id"]))
        self._record()

    def states_at(self, log_index):
        """A job writes several entries, one of which has its effect."""
        step = bisect_left(self.indexes, log_index)
        return [self.states[step]] if log_index in self.indexes else self.states[step - 1 : step + 1]


class Consumer:
    """Reads in small batches, stalls, and reconnects. Its stream may fail only for a cause that the test has given."""

    def __init__(self, database):
        self.database, self.site, self.rng = database, database.site, database.rng
        self.committed, self.position, self.log_index = {}, None, 0
        self._open()

    def _open(self):
        self.conn, self.tables = self.site.connect(user=self.database.name), clone(self.committed)
        self.faults, self.erased = self.site.faults, list(self.database.erased)
        start = {"resume_after": self.position} if self.position else {"include_initial": True}
        self.stream = self.database.db.changes(**start).run(self.conn, max_batch_rows=self.rng.choice([2, 9, 500]))

    def disconnect(self):
        self.conn.close(noreply_wait=False)
        self.stream = None

    def _read_event(self):
        try:
            if self.stream is None:
                self._open()
            event = self.stream.next(wait=DEADLINE_S)
        except errors.ReqlPermissionError, errors.ReqlTimeoutError:
            raise
        except errors.ReqlError as error:
            if error.message.startswith("Cannot resume") and self.log_index < self.site.purged_index:
                self.position = None
            elif self.faults == self.site.faults:
                raise
            self.disconnect()
            return
        apply(self.tables, event)
        assert event.get("new_val") not in self.erased
        if event["type"] == "commit":
            assert event["log_index"] >= self.log_index
            assert self.tables in self.database.states_at(event["log_index"]), (self.database.name, event)
            self.committed, self.position, self.log_index = clone(self.tables), event["position"], event["log_index"]

    def read(self, max_events=10_000):
        while self.committed != self.database.tables and (max_events := max_events - 1) >= 0:
            self._read_event()

    def lose_permission(self):
        table = self.database.db.table(min(self.database.tables))
        self.site.run(table.grant(self.database.name, {"read": False}))
        with pytest.raises(errors.ReqlPermissionError):
            while True:
                self._read_event()
        self.disconnect()
        self.site.run(table.grant(self.database.name, {"read": None}))

    def steps(self):
        """Takes each kind of step once, in random order, and yields after each."""
        db = self.database
        kinds = [db.create, db.rename, db.rename, db.move_out_and_in, db.drop_and_undrop, db.restore, db.undo, db.erase]
        for step in self.rng.sample([*kinds, self.lose_permission], len(kinds) + 1):
            for action in (step, db.write):
                action()
                self.read(self.rng.choice([0, 0, 3, 20, 500]))
                if self.rng.random() < 0.25:
                    self.disconnect()
            yield


@pytest.mark.timeout(1800)
@pytest.mark.no_recovery_check("The deployment ends demoted.")
@pytest.mark.parametrize("first_seed", range(0, 50, 10))
def test_each_commit_equals_the_model(deployment, first_seed, tmp_path):
    site = Site(deployment)
    consumers = [Consumer(Database(site, seed)) for seed in range(first_seed, first_seed + 10)]

    def purge():
        consumers[0].database.erase("--purge", "--yes")
        site.faults, site.purged_index = site.faults + 1, site.log_index()

    faults = random.Random(first_seed).sample([site.transfer, site.kill_leader, purge, *[None] * 6], 9)
    for fault, *_ in zip(faults, *(consumer.steps() for consumer in consumers), strict=True):
        if fault is not None:
            fault()
    (settings := tmp_path / "standby.yaml").write_text(
        yaml.safe_dump({"bootstrap": {"key_file": str(deployment.key_file)}})
    )
    with Standby(tmp_path / "standby", deployment.vault_url, "--config", str(settings)) as standby:
        for consumer in consumers:
            consumer.database.rename()
        site.switch_over(standby)
        for consumer in consumers:
            consumer.database.move_out_and_in()
            consumer.read()
            assert consumer.committed == consumer.database.tables
