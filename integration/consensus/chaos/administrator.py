"""What the administrator does while the clients work: changes of the schema, and jobs."""

from rethinkdb import r

from integration.consensus.chaos.clients import COMPLETE
from integration.consensus.chaos.history import dropping, require
from integration.consensus.chaos.logins import User
from integration.consensus.chaos.schema import ITEM_IDS, ITEM_ROWS, ITEMS, SYSTEM, drop_table, succeed_if

PRICE_COUNT = 200


# -- the schema


def _rename(actor, old, new):
    actor.write(r.table(old).config().update({"name": new}))


def replace_table(actor):
    """Drops `items`, and gives its name to a complete new table."""
    name = actor.new_name("items")
    actor.write(r.table_create(name))
    actor.write(r.table(name).index_create("group"))
    actor.write(r.table(name).insert(ITEM_ROWS))
    drop_table(actor, "items")
    _rename(actor, name, "items")


def rename_table(actor):
    name = actor.new_name("aside")
    _rename(actor, "items", name)
    _rename(actor, name, "items")


def recreate_index(actor):
    actor.write(r.branch(ITEMS.index_list().contains("group"), ITEMS.index_drop("group"), {}))
    actor.write(ITEMS.index_create("group"))


def replace_index(actor):
    name = actor.new_name("group")
    actor.write(ITEMS.index_create(name, lambda row: row["group"]))
    actor.run(ITEMS.index_wait(name))
    actor.write(ITEMS.index_rename(name, "group", overwrite=True))


def replace_target_of_a_copy(actor):
    targets = actor.cluster.records.copy_targets
    for _ in range(300):
        if names := sorted(targets.copy()):
            actor.write(r.table_drop(names[0]))
            actor.write(r.table_create(names[0]))
            return
        actor.history.sleep(0.005)
    succeed_if(False, "no copy is running")  # noqa: FBT003


SCHEMA_ACTIONS = (replace_table, rename_table, recreate_index, replace_index, replace_target_of_a_copy)


# -- jobs


def finish_job(actor, table, /, **request):
    """Runs a job, and returns its row. A job that fails counts as unavailable."""
    job = actor.write(SYSTEM.table(table).insert({**request, "wait": True}, return_changes=True))
    return job["changes"][0]["new_val"]


def _cancel(actor, table, **request):
    [key] = actor.write(SYSTEM.table(table).insert(request))["generated_keys"]
    actor.history.sleep(actor.rng.choice((0, 0, 0.05, 0.3)))
    changes = actor.write(SYSTEM.table(table).get(key).delete(return_changes=True))["changes"]
    return bool(changes) and changes[0]["old_val"]["state"] in ("queued", "running")


def backup(actor):
    job = finish_job(actor, "backups", tables=["test.template"], full=True)
    require(job["rows"] == len(ITEM_IDS), COMPLETE, f"a backup has {job['rows']} rows")


def cancel_backup(actor):
    succeed_if(_cancel(actor, "backups"), "the job had ended")


def _restore_template_as(name):
    return {"to": "latest", "tables": ["test.template"], "as": {"test.template": f"test.{name}"}}


def _check_restored(actor, name):
    ids = sorted(actor.run(r.table(name)["id"]))
    require(ids == ITEM_IDS, COMPLETE, f"a restored table has {len(ids)} rows")


def restore(actor):
    """Replaces `items` under its readers."""
    finish_job(actor, "restores", **_restore_template_as("items"), replace=True)
    _check_restored(actor, "items")


def cancel_restore(actor):
    name = actor.new_name("restored")
    is_cancelled = _cancel(actor, "restores", **_restore_template_as(name))
    if is_cancelled:
        actor.cluster.records.cancelled_restores.add(name)
    elif name in actor.run(r.table_list()):
        _check_restored(actor, name)
    succeed_if(is_cancelled, "the job had ended")


def _make_mistake(actor):
    """Overwrites the prices in a new table. Returns its name, and the request that undoes that."""
    name, clerk = actor.new_name("prices"), User(actor)
    actor.write(r.table_create(name))
    actor.write(r.table(name).insert(r.range(PRICE_COUNT).map(lambda n: {"id": n, "price": n})))
    since = actor.run(r.now())
    clerk.create("secret", r.table(name))
    connection = clerk.connect(actor.rng.choice(actor.cluster.members), "secret")
    succeed_if(connection is not None, "the member has no leader")
    with dropping(connection):
        succeed_if(r.table(name).update({"price": -1}).run(connection)["replaced"] == PRICE_COUNT, "partly written")
    return name, {"user": clerk.name, "since": since, "tables": [f"test.{name}"]}


def undo(actor):
    name, request = _make_mistake(actor)
    finish_job(actor, "undos", **request)
    wrong = [row for row in actor.run(r.table(name)) if row["price"] != row["id"]]
    require(not wrong, COMPLETE, f"a successful undo left {len(wrong)} rows unchanged")
    drop_table(actor, name)


def cancel_undo(actor):
    name, request = _make_mistake(actor)
    is_cancelled = _cancel(actor, "undos", **request)
    rows = list(actor.run(r.table(name)))
    is_intact = len(rows) == PRICE_COUNT and all(row["price"] in (-1, row["id"]) for row in rows)
    require(is_intact, "a cancelled undo leaves each row reverted or unchanged")
    drop_table(actor, name)
    succeed_if(is_cancelled, "the job had ended")


JOB_ACTIONS = (backup, cancel_backup, restore, cancel_restore, undo, cancel_undo)
