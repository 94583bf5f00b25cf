"""Inserting, updating and deleting rows of the backup system tables."""

import pytest
from rethinkdb import r

from rewinddb.backup.service.documents import SCHEDULES
from rewinddb.model.documents import put_effect, replace, to_datum
from rewinddb.model.errors import ReqlPermissionError
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.queue import JobDocument
from tests.backup.service.fake_server import SYSTEM, FakeServer


@pytest.fixture
def quiet(world):
    """Tables and two idle vaults. Jobs stay queued."""
    world.ask(r.table_create("t"))
    for name in ("main", "far"):
        world.ask(SYSTEM.table("vaults").insert({"id": name, "url": world.url(name), "pause": True}))
    world.service.tick = lambda: None
    for job_queue in world.documents.queues.values():
        job_queue.tick = lambda: None
    return world


def refusal(world, table, /, **row):
    """Returns the error for a rejected row, and checks that nothing has changed."""
    before = world.machine.applied_index
    said = world.ask(SYSTEM.table(table).insert(row))
    assert said["errors"] == 1 and world.machine.applied_index == before, said
    return said["first_error"]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("table", "row", "why"),
    [
        ("backups", {"database": "shp"}, "Database `shp` does not exist"),
        ("backups", {"tables": ["test.u"]}, "Table `test.u` does not exist"),
        ("backups", {"tables": ["shp.u"]}, "Database `shp` does not exist"),
        ("backups", {"tables": ["t"]}, "not of the form DATABASE.TABLE"),
        ("backups", {"tables": [1]}, "a list of names"),
        ("backups", {"tables": 1}, "a list of names"),
        ("backups", {"vault": "fra"}, "Vault `fra` does not exist"),
        ("backups", {"name": "x" * 201}, "up to 200 characters"),
        ("backups", {"id": 5}, "`id` .* `backups`"),
        ("backups", {"hold": 1}, "`hold` of a row of `backups` must be true or false"),
        ("backups", {"max_bytes_per_s": -1}, "an integer from 0"),
        ("backups", {"max_bytes_per_s": True}, "an integer from 0"),
        ("backups", {"colour": 1}, "has no field `colour`; it may have: database, databases, full"),
        ("backup_tasks", {}, "needs a `task`: one of verify"),
        ("backup_tasks", {"task": "dance"}, "`task` of a row of `backup_tasks` must be one of verify"),
        ("backup_tasks", {"task": "verify", "depth": "deep"}, "one of manifest, files, rows"),
        ("backup_tasks", {"task": "verify", "part": [3, 2]}, "the k-th of n parts"),
        ("backup_tasks", {"task": "verify", "part": [0, 2]}, "the k-th of n parts"),
        ("backup_tasks", {"task": "verify", "part": [1]}, "the k-th of n parts"),
        ("backup_tasks", {"task": "verify", "part": [True, 2]}, "the k-th of n parts"),
        ("backup_tasks", {"task": "verify", "image": "x"}, "`images` .* hold, release, delete"),
        ("backup_tasks", {"task": "hold"}, "`images` .* hold, release, delete"),
        ("backup_tasks", {"task": "sync", "vault": "main"}, "`vault` .* `to`"),
        ("backup_tasks", {"task": "sync", "to": "far"}, "`vault` .* `to`"),
        ("backup_tasks", {"task": "sync", "vaults": ["main", "far"], "to": "far"}, "`vault` .* `to`"),
        ("backup_tasks", {"task": "sync", "vault": "far", "to": "far"}, "`vault` .* `to`"),
        ("backup_tasks", {"task": "sync", "vault": "main", "to": "fra"}, "Vault `fra` does not exist"),
        ("backup_tasks", {"task": "look", "id": 5}, "`id` .* `backup_tasks`"),
        ("backup_schedules", {"name": "a"}, "needs a `cron` expression"),
        ("backup_schedules", {"name": "a b", "cron": "0 3 * * *"}, "'a b'"),
        ("backup_schedules", {"name": "a", "cron": "0 3 * *"}, "0 3 \\* \\*"),
        ("backup_schedules", {"name": "a", "cron": "0 3 * * *", "timezone": "Mars/Up"}, "Mars/Up"),
        ("backup_schedules", {"name": "a", "cron": "0 3 * * *", "table": "test.u"}, "Table `test.u` does not exist"),
        ("backup_schedules", {"name": "a", "cron": "0 3 * * *", "vault": "fra"}, "Vault `fra` does not exist"),
        ("backup_schedules", {"name": "a", "cron": "0 3 * * *", "to": "fra"}, "Vault `fra` does not exist"),
        (
            "backup_schedules",
            {"name": "a", "cron": "0 3 * * *", "action": "dance"},
            "`action` .* must be one of backup",
        ),
        ("backup_schedules", {"name": "a", "cron": "0 3 * * *", "parts": 0}, "an integer from 1"),
        ("vaults", {"id": 5, "url": "file:///v"}, "`id` .* `vaults`"),
        ("vaults", {"id": "main2", "name": "main", "url": "file:///v"}, "`main` exists already in `vaults`"),
        ("vaults", {"id": "v"}, "needs a `name` and a `url`; it has no `url`\\.$"),
        ("vaults", {"id": "v", "url": "file:///v", "key_file": ""}, "`key_file` is empty"),
        ("vaults", {"id": "v", "url": "file:///v", "passphrase_file": ""}, "`passphrase_file` is empty"),
        ("vaults", {"id": "v", "url": "dance://x"}, "not a supported URL scheme"),
        ("vaults", {"id": "v", "url": "s3://me:secret@x"}, "password"),
        *(
            ("vaults", {"id": "v", "url": "file:///v", "options": options}, "looks like a secret")
            for options in (
                {"secret": 1},
                {"account_key": "x"},
                {"connection_string": "x"},
                {"client_kwargs": {"aws_secret_access_key": "x"}},
                {"s3_additional_kwargs": {"SSECustomerKey": "x"}},
                {"config_kwargs": {"proxies": {"https": "http://me:word@proxy"}}},
                {"hops": [{"password": "x"}]},
            )
        ),
        ("vaults", {"id": "v", "url": "s3://b/v?sv=1&sig=x"}, "looks like a secret"),
        ("vaults", {"id": "v", "url": "file:///v", "level": 20}, "from 0 \\(no compression\\) to 19"),
        ("vaults", {"id": "v", "url": "file:///v", "retention": 1}, "`retention` .* keep_images"),
        ("vaults", {"id": "v", "url": "file:///v", "retention": {"keep": 1}}, "no field `keep`"),
        ("vaults", {"id": "v", "url": "file:///v", "claimed": True}, "has no field `claimed`"),
        ("restores", {"table": "test.t", "to": "soon"}, "is not a recovery target"),
        ("restores", {"name": "x" * 201, "to": "latest"}, "up to 200 characters"),
        ("backup_log", {}, "illegal to write"),
    ],
)
def test_invalid_row_is_rejected(quiet, table, row, why):
    import re

    assert re.search(why, refusal(quiet, table, **row))


@pytest.mark.parametrize("key", [r.epoch_time(0), [1]])
@pytest.mark.parametrize(
    ("table", "row"),
    [
        ("vaults", {"name": "v", "url": "file:///v"}),
        ("backup_schedules", {"name": "a", "cron": "0 3 * * *"}),
        ("undos", {"query": "5"}),
    ],
)
def test_keys_must_be_strings(quiet, table, row, key):
    assert refusal(quiet, table, id=key, **row) == f"The `id` of a row of `{table}` must be a string."
    assert quiet.ask(SYSTEM.table(table).get(key).delete())["skipped"] == 1


@pytest.mark.parametrize(
    ("table", "row", "one", "several"),
    [
        ("backups", {}, {"vault": "far"}, {"vaults": ["far"]}),
        ("backups", {}, {"table": "test.t"}, {"tables": ["test.t"]}),
        ("backups", {}, {"database": "test"}, {"databases": ["test"]}),
        ("backup_tasks", {"task": "verify"}, {"vault": "far"}, {"vaults": ["far"]}),
        ("backup_tasks", {"task": "hold"}, {"image": "i"}, {"images": ["i"]}),
        ("backup_schedules", {"cron": "0 3 * * *"}, {"vault": "far"}, {"vaults": ["far"]}),
        ("backup_schedules", {"cron": "0 3 * * *"}, {"table": "test.t"}, {"tables": ["test.t"]}),
        ("restores", {"to": "latest", "replace": True}, {"table": "test.t"}, {"tables": ["test.t"]}),
        ("restores", {"to": "latest", "replace": True}, {"database": "test"}, {"databases": ["test"]}),
    ],
)
def test_name_may_be_given_alone_or_in_a_list(quiet, table, row, one, several):
    """Unknown fields are rejected, since they may be typos."""
    rows = SYSTEM.table(table)
    for key, fields in (("one", one), ("several", several)):
        said = quiet.ask(rows.insert({"id": key, **row, **fields}))
        assert said["inserted"] == 1, said
        shown = quiet.ask(rows.get(key))
        assert {name: shown[name] for name in several} == several
    assert f"A row of `{table}` has no field `colour`" in refusal(quiet, table, id="x", **row, **one, colour=1)


@pytest.mark.parametrize(
    ("table", "row", "change"),
    [
        ("vaults", {"name": "v", "url": "file:///v", "pause": True}, {"level": 7}),
        ("backup_schedules", {"name": "s", "cron": "0 3 * * *"}, {"cron": "0 4 * * *"}),
        ("backups", {"table": "test.t"}, None),
        ("backup_tasks", {"task": "look"}, None),
        ("restores", {"table": "test.t", "to": "latest", "replace": True}, None),
    ],
)
def test_write_returns_the_row_that_the_table_shows(quiet, table, row, change):
    """Except for computed fields, such as a vault's state."""
    rows = SYSTEM.table(table)

    def written(query, fields):
        [returned] = quiet.ask(query)["changes"]
        shown = quiet.ask(rows.get("one"))
        assert returned["new_val"] == {name: shown[name] for name in returned["new_val"]}
        assert {name: returned["new_val"].get(name) for name in fields} == fields
        return returned["old_val"]

    named = {name: value for name, value in row.items() if name not in ("table", "to")}
    assert written(rows.insert({"id": "one", **row}, return_changes=True), named) is None
    if change:
        before = quiet.ask(rows.get("one"))
        assert written(rows.get("one").update(change, return_changes=True), change) == before


def test_initial_row_of_a_job(quiet):
    world = quiet
    [key] = world.ask(SYSTEM.table("backups").insert({"table": "test.t", "hold": True}))["generated_keys"]
    row = world.ask(SYSTEM.table("backups").get(key))
    assert (row["state"], row["vaults"], row["tables"], row["hold"]) == ("queued", ["far", "main"], ["test.t"], True)
    assert row["name"].startswith("test-t-2023") and row["started"] is None and row["requested_by"] == "admin"
    assert {row[name] for name in ("percent", "rows", "bytes", "rows_per_s")} == {0}
    assert world.ask(SYSTEM.table("backups").get(key).update({"hold": False}))["first_error"].startswith(
        "A row of `backups`"
    )
    for fields, name in (
        ({}, "all-"),
        ({"databases": ["test"]}, "test-"),
        ({"tables": ["test.t"], "database": "test"}, "several-"),
    ):
        [key] = world.ask(SYSTEM.table("backups").insert(fields))["generated_keys"]
        assert world.ask(SYSTEM.table("backups").get(key))["name"].startswith(name)
    [key] = world.ask(SYSTEM.table("backup_tasks").insert({"task": "verify", "vaults": ["main"]}))["generated_keys"]
    row = world.ask(SYSTEM.table("backup_tasks").get(key))
    assert (row["depth"], row["part"], row["vaults"], row["dry_run"], row["result"]) == (
        "files",
        None,
        ["main"],
        False,
        None,
    )


def test_only_admin_may_restore(quiet):
    world = quiet
    world.ask(SYSTEM.table("users").insert({"id": "ann", "password": False}))
    world.ask(SYSTEM.table("restores").grant("ann", {"read": True, "write": True}))
    world.ask(SYSTEM.table("vault_contents").grant("ann", {"read": True}))
    with pytest.raises(ReqlPermissionError):
        world.ask(SYSTEM.table("restores").insert({"to": "latest", "table": "test.t"}), user="ann")
    with pytest.raises(ReqlPermissionError):
        world.ask(SYSTEM.table("vault_contents").get("main"), user="ann")
    assert world.ask(SYSTEM.table("restores").count()) == 0


@pytest.mark.slow
def test_deleting_a_job_cancels_it(world):
    """Whether it is running or queued. Its waiters are notified."""
    world.ask(r.table_create("t"))
    world.add_vault()
    world.launcher.hanging.add("verify")
    answers = []
    for key in ("first", "second"):
        done = world.fibers.run_task(
            lambda key=key: (
                type(world)
                .__mro__[1]
                .run(world, SYSTEM.table("backup_tasks").insert({"id": key, "task": "verify", "wait": True}))
            )
        )
        done.addBoth(answers.append)
    world.until(lambda: world.launcher.of("verify"))
    assert world.ask(SYSTEM.table("backup_tasks").get("first"))["state"] == "running"
    assert world.ask(SYSTEM.table("backup_tasks").get("second"))["state"] == "queued"
    assert world.ask(SYSTEM.table("backup_tasks").get("second").delete())["deleted"] == 1
    world.until(lambda: len(answers) == 1)
    assert "cancelled by admin" in answers[0]["first_error"]
    [worker] = world.launcher.of("verify")
    assert not worker.is_killed
    world.ask(SYSTEM.table("backup_tasks").get("first").delete())
    world.until(lambda: len(answers) == 2)
    assert worker.is_killed and "cancelled by admin" in answers[1]["first_error"]
    log = world.ask(SYSTEM.table("backup_log").filter({"event": "cancelled"}).coerce_to("array"))
    assert sorted(row["message"].partition(" ")[2] for row in log) == ["was cancelled by admin"] * 2
    assert world.ask(SYSTEM.table("backup_tasks").count()) == 0
    assert world.ask(SYSTEM.table("backup_tasks").get("first").delete())["skipped"] == 1


@pytest.mark.slow
def test_deleting_a_finished_job_only_removes_its_row(world):
    world.ask(r.table_create("t"))
    world.add_vault()
    key = world.do("backups")["id"]
    events = world.ask(SYSTEM.table("backup_log").count())
    assert world.ask(SYSTEM.table("backups").get(key).delete())["deleted"] == 1
    assert world.ask(SYSTEM.table("backup_log").count()) == events
    assert len(list((world.path / "main" / "images").iterdir())) == 1


@pytest.mark.slow
def test_vault_update_keeps_the_state_of_its_location(world):
    world.add_vault("main", retention={"keep_images": 3})
    table = SYSTEM.table("vaults").filter({"name": "main"})
    [before] = world.stored("vaults").values()
    assert before["claimed"] and before["label"]["cluster_id"] == world.folder.identity.cluster_id
    assert "cannot be set" in world.ask(table.update({"state": "fine"}))["first_error"]
    assert world.ask(table.update({"level": 5, "name": "near"}))["replaced"] == 1
    [after] = world.stored("vaults").values()
    assert {**after, "level": 2, "name": "main"} == before
    world.until(lambda: world.is_archiving("near"))
    world.now_ms += 5000
    moved_ms = world.now_ms
    assert world.ask(SYSTEM.table("vaults").update({"url": world.url("elsewhere")}))["replaced"] == 1
    [moved] = world.stored("vaults").values()
    assert (moved["claimed"], moved["label"], moved["retention"]) == (False, None, {"keep_images": 3})
    assert moved["since_index"] > before["since_index"]
    assert before["added"]["epoch_time"] < moved_ms / 1000 <= moved["added"]["epoch_time"]
    world.until(lambda: world.is_archiving("near"))
    shown = world.vault("near")
    assert not {"claimed", "label", "since_index", "noted_index"} & set(shown)
    assert world.ask(SYSTEM.table("vaults").delete())["deleted"] == 1
    assert world.stored("vaults") == {}


@pytest.mark.slow
def test_pausing_records_the_archived_position(world):
    world.ask(r.table_create("t"))
    world.add_vault()
    world.shipped()
    has = world.vault()["shipped_index"]
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    [document] = world.stored("vaults").values()
    assert document["noted_index"] >= has
    world.until(lambda: world.vault()["state"] == "paused")
    world.ask(r.table("t").insert({}))
    world.until(lambda: world.vault()["gap"] > 1)
    assert world.vault()["shipped_index"] in (has, has + 1)


def test_branch_rejects_vaults_and_schedules(tmp_path, monkeypatch):
    """It would otherwise write to the vaults of its parent."""
    world = FakeServer(tmp_path, monkeypatch, takes_vaults=False)
    for table, row in (("vaults", {"url": world.url("v")}), ("backup_schedules", {"cron": "0 3 * * *"})):
        assert "`backup.enabled`" in refusal(world, table, id="a", **row)
    world.stop()


def test_schedule_updates(quiet):
    world = quiet
    table = SYSTEM.table("backup_schedules")
    world.ask(table.insert({"id": "s", "cron": "0 3 * * *", "action": "verify", "parts": 3}))
    assert "exists already" in refusal(world, "backup_schedules", name="s", cron="0 3 * * *")
    [before] = world.stored("backup_schedules").values()
    world.now_ms += 5000
    world.ask(table.get("s").update({"parts": 4}))
    [after] = world.stored("backup_schedules").values()
    assert after == {**before, "parts": 4}
    world.ask(table.get("s").update({"cron": "0 4 * * *"}))
    [after] = world.stored("backup_schedules").values()
    assert after["last_due_ms"] == before["last_due_ms"] + 5000
    assert "last_due_ms" not in world.ask(table.get("s"))
    assert "cannot be set" in world.ask(table.get("s").update({"runs": 9}))["first_error"]
    for change in ({"timezone": "Europe/Rome"}, {"enabled": False}):
        world.now_ms += 5000
        world.service.documents.update(SCHEDULES, "s", lambda schedule: replace(schedule, runs=2))
        world.ask(table.get("s").update(change))
        [after] = world.stored("backup_schedules").values()
        assert (after["last_due_ms"], after["runs"]) == (world.now_ms, 2)
    assert "cannot be set" in world.ask(table.get("s").replace(r.row.without("runs")))["first_error"]
    assert world.ask(table.get("s").delete())["deleted"] == 1
    assert world.ask(table.count()) == 0


def test_waiting_insert_fails_with_its_job(world):
    world.ask(r.table_create("t"))
    world.add_vault()
    assert world.do("backup_tasks", task="synthesise").startswith("task failed: in vault main: ")
    assert world.do("restores", to="index:1", table="test.t").startswith("restore failed: ")


@pytest.mark.parametrize("field", ["conflicts", "returned"])
def test_user_sees_own_undos_with_values_of_readable_tables_only(quiet, field):
    world = quiet
    world.ask(r.table_create("secret"))
    world.ask(SYSTEM.table("users").insert({"id": "ann", "password": False}))
    world.ask(r.table("t").grant("ann", {"read": True}))
    values = [{"table": name, "key": 1, "field": "a"} for name in ("test.t", "test.secret", "test.gone", "gone.t")]
    for user in ("ann", "bob"):
        job = JobDocument(id=user, name=user, requested=Timestamp.at(0), requested_by=user)
        row = {**to_datum(job), "conflicts": [], "returned": [], field: values}
        world.propose([put_effect("undos", user, row)])
    shown = SYSTEM.table("undos")[field].coerce_to("array")
    assert (world.ask(shown, "ann"), world.ask(shown)) == ([values[:1]], [values] * 2)
