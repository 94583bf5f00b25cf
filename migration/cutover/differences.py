"""Compares both sides of a cutover or a rollback. No I/O.

`compare` is the only comparison: the dry run shows its result, and both directions run it again while clients are held.
A difference is fatal if clients would lose data or get errors after the change of owner. Others can be accepted.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from rewinddb.dump.stored_functions import binary_datum, is_same_hook, is_same_index
from rewinddb.migration.cutover.checks import Problem, format_names
from rewinddb.migration.cutover.inventory import SHARED_SYSTEM_NAMES
from rewinddb.migration.cutover.worker.inventory import EVERYTHING, Inventory, TableEntry, UserEntry, is_granted
from rewinddb.reql.context.permissions import ADMIN, GLOBAL, LOCAL

ROW_COUNT: Final = "row count"  # the key of a fatal difference in the number of rows
DEFAULT_DATABASE: Final = "test"  # every new server has it


class Direction(NamedTuple):
    """How messages name the present owner and the next one, and the remedies for what the next one lacks."""

    owner: str
    successor: str
    schema_remedy: str
    rows_remedy: str


CUTOVER: Final = Direction(
    "at the source",
    "here",
    "Wait until `rewinddb replicate --status` shows it in sync; `rewinddb replicate URL` without --table selects all.",
    "`rewinddb replicate --compare` finds and repairs the rows that differ.",
)
ROLLBACK: Final = Direction(
    "here",
    "at the source",
    "Check `rewinddb replicate --status`. Make the same change directly at the source if it was not replicated.",
    "Restore the table in place here, which writes all of its rows to the source again.",
)


def compare(
    owner: Inventory, successor: Inventory, direction: Direction, row_slack: Mapping[str, int] | None = None
) -> list[Problem]:
    """Returns every difference between the side that owns the data and its successor.

    `row_slack` has, by table, the number of rows that were inserted or deleted while it was counted.
    """
    found = [*_databases(owner, successor, direction)]
    for name in owner.orphans:
        message = f"Table {name} is not replicated: its database was dropped, so no query can read it."
        found.append(Problem.warning(message, "To keep it, set its `db` in rethinkdb.table_config at the source."))
    for name in sorted({*owner.tables, *successor.tables}):
        found += _table(name, owner.tables.get(name), successor.tables.get(name), direction, row_slack or {})
    shared = [
        *(owner.databases.keys() & successor.databases.keys()),
        *(owner.tables.keys() & successor.tables.keys()),
        *SHARED_SYSTEM_NAMES.values(),
    ]
    for name in sorted({*owner.users, *successor.users}):
        found += _user(name, owner.users.get(name), successor.users.get(name), direction, sorted(shared))
    return found


def _databases(owner: Inventory, successor: Inventory, direction: Direction) -> Iterator[Problem]:
    for name in sorted(owner.databases.keys() - successor.databases.keys()):
        if name != DEFAULT_DATABASE or direction is CUTOVER:
            message = f"Database {name} exists only {direction.owner}."
            yield Problem(direction is CUTOVER, message, direction.schema_remedy)
    for name in sorted(successor.databases.keys() - owner.databases.keys() - {DEFAULT_DATABASE}):
        yield Problem.warning(f"Database {name} exists only {direction.successor}.", "Clients will see it; or drop it.")


def _table(
    name: str, old: TableEntry | None, new: TableEntry | None, direction: Direction, row_slack: Mapping[str, int]
) -> Iterator[Problem]:
    if old is None or new is None:
        yield _unpaired_table(name, old, new, direction)
    elif error := old.error or new.error:
        message = f"Table {name} is unavailable at the source: {error}"
        yield Problem.fatal(message, "Start the servers that have it.", is_transient=True)
    elif old.id != new.id:
        message = f"Table {name} here is not a replica of the table of that name at the source."
        yield Problem.fatal(message, "Rename or drop one of them.")
    elif old.primary_key != new.primary_key:
        message = f"The primary key of {name} is {_both(old.primary_key, new.primary_key, direction)}."
        yield Problem.fatal(message, "Drop the table that is wrong.")
    else:
        yield from _indexes(name, old, new, direction)
        if not is_same_hook(old.write_hook, new.write_hook):
            yield Problem.fatal(f"The write hook of {name} differs between both sides.", direction.schema_remedy)
        yield from _replica_settings(name, old, new, direction)
        yield from _rows(name, old.rows, new.rows, direction, row_slack.get(name, 0))


def _unpaired_table(name: str, old: TableEntry | None, new: TableEntry | None, direction: Direction) -> Problem:
    if old is not None and old.id:
        return Problem.fatal(f"Table {name} exists only {direction.owner}.", direction.schema_remedy)
    if old is not None:
        message = f"Table {name} exists only here and is not replicated, so clients will not see it."
        return Problem.warning(message, "Restore it in place here, which writes it to the source.")
    if direction is CUTOVER and new is not None and new.id:
        message = f"The source does not list {name} any more."
        return Problem.fatal(message, "If it was dropped there, its replica is dropped within a minute.")
    return Problem.warning(f"Table {name} exists only {direction.successor}.", "Clients will see it; or drop it.")


def _indexes(table: str, old: TableEntry, new: TableEntry, direction: Direction) -> Iterator[Problem]:
    for name in sorted({*old.indexes, *new.indexes}):
        before, after, label = old.indexes.get(name), new.indexes.get(name), f"Index `{name}` of {table}"
        if after is None:
            yield Problem.fatal(f"{label} exists only {direction.owner}.", direction.schema_remedy)
        elif before is None:
            message = f"{label} exists only {direction.successor}."
            yield Problem(direction is CUTOVER, message, direction.schema_remedy)
        elif not is_same_index(binary_datum(before.function), binary_datum(after.function)):
            yield Problem.fatal(f"{label} has different definitions on both sides.", direction.schema_remedy)
        elif before.is_ready and not after.is_ready:
            message = f"{label} is still being built {direction.successor}."
            yield Problem.fatal(message, "Try again when it is ready.", is_transient=True)


def _replica_settings(name: str, old: TableEntry, new: TableEntry, direction: Direction) -> Iterator[Problem]:
    """For a rollback, `old` has the shards and replicas that the table is expected to have at the source."""
    for setting in sorted(old.settings):
        before, after = old.settings[setting], new.settings[setting]
        if before != after:
            message = f"`{setting}` of {name} is {_both(before, after, direction)}."
            yield Problem.warning(message, direction.schema_remedy)
    if direction is CUTOVER:
        if new.replicas < old.replicas:
            message = f"The number of replicas of {name} is {_both(old.replicas, new.replicas, direction)}."
            yield Problem.warning(message, "`rewinddb member invite` adds servers to this cluster.")
        return
    if new.replicas < old.replicas or new.shards < old.shards:
        message = (
            f"Table {name} has {new.shards} shards and {new.replicas} replicas at the source, "
            f"instead of {old.shards} and {old.replicas}."
        )
        yield Problem.warning(message, "Reconfigure it there.")
    if not new.are_replicas_ready:
        message = f"Not all replicas of {name} are ready at the source."
        yield Problem.warning(message, "Start the servers that have them, or wait.", is_transient=True)


def _rows(name: str, old: int | None, new: int | None, direction: Direction, slack: int) -> Iterator[Problem]:
    if old is None or new is None or abs(old - new) <= slack:
        return
    message = f"The number of rows of {name} is {_both(old, new, direction)}."
    if direction is ROLLBACK and new > old:
        remedy = "Somebody has written to the source directly; clients will see those rows."
        yield Problem.warning(message, remedy, key=f"{new - old} more rows in {name}")
    else:
        yield Problem.fatal(message, direction.rows_remedy, key=ROW_COUNT)


def _user(
    name: str, old: UserEntry | None, new: UserEntry | None, direction: Direction, scopes: list[str]
) -> Iterator[Problem]:
    if old is None:
        message = f"User {name} exists only {direction.successor}, and will be able to log in."
        yield Problem.warning(message, f"Delete the user {direction.successor}.")
        return
    if new is None:
        message = f"User {name} exists only {direction.owner}, and will not be able to log in."
        yield Problem.warning(message, f"Create the user {direction.successor}.")
        return
    if old.has_password and not new.has_password:
        message = f"User {name} has a password {direction.owner} and none {direction.successor}."
        remedy = "Set it in this server's console." if direction is CUTOVER else "Set it directly at the source."
        yield Problem.fatal(message, remedy)
    elif not old.is_password_shared or not new.is_password_shared:
        message = f"User {name} has a password here that the source is not known to have."
        yield Problem.warning(message, f"Set the password that clients use {direction.successor} too.")
    if name != ADMIN and old.grants != new.grants:
        yield from _grants(name, old, new, direction, scopes)


def _grants(name: str, old: UserEntry, new: UserEntry, direction: Direction, scopes: list[str]) -> Iterator[Problem]:
    changed: dict[bool, list[str]] = {True: [], False: []}
    for scope in (EVERYTHING, *scopes):
        for permission in LOCAL if scope else GLOBAL:
            after = is_granted(new.grants, permission, scope)
            if after != is_granted(old.grants, permission, scope):
                changed[after].append(f"{permission} on {scope or 'everything'}")
    for is_gained, permissions in changed.items():
        if permissions:
            message = f"User {name} would {'gain' if is_gained else 'lose'} permissions: {format_names(permissions)}."
            remedy = f"Change them {direction.successor} with `grant`."
            yield Problem.warning(message, remedy, key=f"{message} {permissions}")


def _both(old: Any, new: Any, direction: Direction) -> str:
    return f"{old} {direction.owner} and {new} {direction.successor}"
