"""Adds backup, restore, undo and branch methods to the official Python driver when imported.

    import rewinddb
    from rethinkdb import r

    r.db("mydb").backup().run(conn)                     # waits; returns the row of the finished backup
    r.db("mydb").table("mytable").backup(name="before the change").run(conn)
    r.db("mydb").backups().run(conn)                    # newest first
    r.db("mydb").restore().run(conn)                    # from its newest backup
    r.backup().run(conn)                                # the whole server
    r.undo("48210").run(conn)                           # reverts that query's writes
    r.branch_create("staging").run(conn)                # a writable copy of everything; returns the row with its port

Each method builds plain ReQL on the tables of the `rethinkdb` database, so it works with every loop type and inside
functions, and can be written out in any other driver. Failures raise ReqlRuntimeError with the reason.
"""

from collections.abc import Callable, Sequence
from typing import Any

from rethinkdb import RethinkDB, ast, r
from rethinkdb.ast import ReQLEncoder

__all__ = ["extend"]

_SYSTEM = "rethinkdb"
_SELECTORS = (
    *("databases", "tables", "keys", "queries", "database", "table", "key", "query"),
    *("user", "address", "where", "tags", "only_fields"),
)


def _insert(table: str, row: Any) -> Any:
    """A query that inserts `row` into a system table and returns the resulting row, or raises the first error."""
    return _inserted_row(r.db(_SYSTEM).table(table).insert(row, return_changes="always"))


def _inserted_row(inserted: Any) -> Any:
    return inserted.do(
        lambda result: r.branch(result["errors"] > 0, r.error(result["first_error"]), result["changes"][0]["new_val"])
    )


def _without_none(fields: dict[str, Any]) -> dict[str, Any]:
    """Drops fields that are None, and strips the trailing underscore from names such as `as_`."""
    return {name.removesuffix("_"): value for name, value in fields.items() if value is not None}


def _repair_row(fields: dict[str, Any]) -> dict[str, Any]:
    """Like `_without_none`, but keeps a selector that is None, which the server refuses."""
    return _without_none(fields) | {name: None for name in _SELECTORS if fields.get(name, True) is None}


def _database_name(database: Any) -> Any:
    return database.config()["name"]


def _table_name(table: Any) -> Any:
    return table.config().do(lambda config: config["db"] + "." + config["name"])


def _backup_database(self: Any, name: str | None = None, wait: bool = True, **fields: Any) -> Any:
    """Backs up a database and returns its row in `backups`. `fields`: vault, vaults, full, hold, max_bytes_per_s."""
    request = _without_none({"name": name, "wait": wait, **fields})
    return _database_name(self).do(
        lambda database: _insert("backups", r.expr(request).merge({"databases": [database]}))
    )


def _backup_table(self: Any, name: str | None = None, wait: bool = True, **fields: Any) -> Any:
    """Backs up a table. Takes the same arguments as for a database."""
    request = _without_none({"name": name, "wait": wait, **fields})
    return _table_name(self).do(lambda table: _insert("backups", r.expr(request).merge({"tables": [table]})))


def _backup_all(name: str | None = None, wait: bool = True, **fields: Any) -> Any:
    """Backs up the whole server. Takes the same arguments as for a database."""
    return _insert("backups", _without_none({"name": name, "wait": wait, **fields}))


def _successful() -> Any:
    backups = r.db(_SYSTEM).table("backups").filter({"state": "successful"})
    return backups.order_by(r.desc("requested"))


def _backups_of_database(self: Any) -> Any:
    """The successful backups that hold the database, newest first."""
    return _database_name(self).do(lambda database: _backups_with_database(database))


def _backups_with_database(database: Any) -> Any:
    return _successful().filter(
        lambda row: (row["databases"] + row["tables"]).is_empty() | row["databases"].contains(database)
    )


def _backups_of_table(self: Any) -> Any:
    """The successful backups that hold the table, newest first."""
    return _table_name(self).do(
        lambda table: _successful().filter(
            lambda row: (
                (row["databases"] + row["tables"]).is_empty()
                | row["tables"].contains(table)
                | row["databases"].contains(table.split(".")[0])
            )
        )
    )


def _backups_of_all() -> Any:
    """The successful backups of the whole server, newest first."""
    return _successful().filter(lambda row: (row["databases"] + row["tables"]).is_empty())


def _image_of(row: Any) -> Any:
    return {"to": r.expr("image:").add(row["images"][0]["image"]), "vault": row["images"][0]["vault"]}


def _newest(backups: Any) -> Any:
    """The `to` and `vault` fields that restore the first of `backups`, which are sorted newest first."""
    return (
        backups.limit(1)
        .coerce_to("array")
        .do(
            lambda found: r.branch(
                found.is_empty(), r.error("There is no successful backup of it."), _image_of(found[0])
            )
        )
    )


def _restore_database(self: Any, to: Any = None, wait: bool = True, **fields: Any) -> Any:
    """Restores a database and returns the row in `restores`.

    Args:
        to: The recovery target: "latest", "index:N", a time or "image:NAME". Defaults to the newest backup.
        fields: Other fields of the `restores` table, such as vault, as_ and key.
    """
    request = _repair_row({"to": to, "wait": wait, **fields})

    def restore(database: Any) -> Any:
        row = r.expr(request).merge({"databases": [database]})
        return _insert("restores", row if to is not None else row.merge(_newest(_backups_with_database(database))))

    return _database_name(self).do(restore)


def _restore_table(self: Any, to: Any = None, wait: bool = True, **fields: Any) -> Any:
    """Restores an existing table, like a database. To restore a dropped table, go through its database."""
    request = _repair_row({"to": to, "wait": wait, **fields})

    def restore(table: Any) -> Any:
        row = r.expr(request).merge({"tables": [table]})
        return _insert("restores", row if to is not None else row.merge(_newest(_backups_of_table(self))))

    return _table_name(self).do(restore)


def _restore_all(to: Any = "latest", wait: bool = True, **fields: Any) -> Any:
    """Restores everything in a vault, to the latest state or to the recovery target `to`."""
    return _insert("restores", _repair_row({"to": to, "wait": wait, **fields}))


def _undo(*queries: Any, wait: bool = True, **fields: Any) -> Any:
    """Reverts the writes of queries, selected by ID or by user, address, since and until. Returns the `undos` row.

    fields: those of the table `undos`, such as dry_run, into, overwrite, delta, table, keys.
    """
    return _insert("undos", _repair_row({**({"queries": list(queries)} if queries else {}), "wait": wait, **fields}))


def _branches() -> Any:
    """The branches of the connected server. Each member of a cluster has its own."""
    return r.db(_SYSTEM).table("branches", read_mode="outdated")


def _branch_create(name: str, prepare: Sequence[Any] = (), **fields: Any) -> Any:
    """Creates a branch and returns its row, with its port and new password.

    Args:
        prepare: Queries to run on the branch before any client can connect.
        fields: Other fields of the `branches` table, such as at, from_, expires, allow and keep_passwords.
    """
    row = {"name": name, **{field.removesuffix("_"): value for field, value in fields.items()}}
    if prepare:
        row["prepare"] = ReQLEncoder().encode([[f"query {at}", query] for at, query in enumerate(prepare, 1)])
    return _inserted_row(_branches().insert(row, return_changes="always"))


def _branch_reset(name: str) -> Any:
    """Recreates a branch, keeping its port and passwords, and returns its row."""
    return _changed_row(_branches().get(name).update({"reset": True}, return_changes="always"), name, "new_val")


def _branch_diff(name: str, other: str | None = None, samples: int | None = None) -> Any:
    """Returns what a branch has changed since its creation, or how the branch `other` differs from it."""
    diffs = r.db(_SYSTEM).table("branch_diffs", read_mode="outdated")
    return diffs.get([name, other, {"samples": samples}]).without("id")


def _branch_drop(name: str) -> Any:
    """Drops a branch, even if clients are connected, and returns its last row."""
    return _changed_row(_branches().get(name).delete(return_changes="always"), name, "old_val")


def _changed_row(changed: Any, name: str, which: str) -> Any:
    """A query that returns the changed branch's row, or raises the error."""
    return changed.do(
        lambda result: r.branch(
            result["errors"] > 0,
            r.error(result["first_error"]),
            result["skipped"] > 0,
            r.error(f"There is no branch `{name}`."),
            result["changes"][0][which],
        )
    )


def extend() -> None:
    """Adds the methods to the driver. Importing this module already calls it."""
    for kind, functions in (
        (ast.DB, (_backup_database, _backups_of_database, _restore_database)),
        (ast.Table, (_backup_table, _backups_of_table, _restore_table)),
    ):
        for name, function in zip(("backup", "backups", "restore"), functions, strict=True):
            setattr(kind, name, function)
    whole: dict[str, Callable[..., Any]] = {
        "backup": _backup_all,
        "backups": _backups_of_all,
        "restore": _restore_all,
        "undo": _undo,
        "branches": _branches,
        "branch_create": _branch_create,
        "branch_reset": _branch_reset,
        "branch_diff": _branch_diff,
        "branch_drop": _branch_drop,
    }
    for name, function_of_all in whole.items():
        setattr(RethinkDB, name, staticmethod(function_of_all))


extend()
