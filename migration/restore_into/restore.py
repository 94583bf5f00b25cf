"""Makes tables on another server match their state at a recovery target.

    survey    counts the rows to insert, change and delete, and checks them against unique indexes, without writing
    write     compares the differing ranges again and writes the differences

A new table gets its layout, grants and indexes before its rows, so that a rerun after an interruption misses none. If
the survey found only rows to insert, nothing is overwritten or deleted, whatever applications write meanwhile.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from rewinddb.backup.vaults.planning.proved_states import require_proved
from rewinddb.dump import schema
from rewinddb.dump.cleanup import CreatedObjects
from rewinddb.dump.driver_client import (
    ConnectionParams,
    DriverSession,
    is_rewinddb,
    r,
    server_version,
    table_configs,
)
from rewinddb.dump.formats.archive_format import TableInfo
from rewinddb.dump.loader import LoadedTable, LoadOptions, RowLoader
from rewinddb.dump.progress import ProgressBar
from rewinddb.migration.restore_into.accounts import account_notices
from rewinddb.migration.restore_into.conditional_writes import ConditionalWriter
from rewinddb.migration.restore_into.definitions import (
    constraints_of,
    function_names,
    missing_functions,
    without_constraints,
)
from rewinddb.migration.restore_into.equal_rows import skipped_rows
from rewinddb.migration.restore_into.permissions import Need, require_permissions, row_needs
from rewinddb.migration.restore_into.placement import TableCreator
from rewinddb.migration.restore_into.remote_table import RemoteTable
from rewinddb.migration.restore_into.table_diff import RangeDiff, diff_keys, diff_ranges
from rewinddb.migration.restore_into.target_tables import TableAtTarget
from rewinddb.migration.restore_into.unique_keys import find_blockers
from rewinddb.model.documents import Row
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE, TableName
from rewinddb.model.table_definition import EXPIRY, expiring_notice, paused_notice
from rewinddb.model.values.keys import key_from_bytes

CLIENTS: Final = 8


@dataclass(slots=True)
class TablePlan:
    """The planned changes to one table.

    Attributes:
        is_new: the table must be created.
        ranges: (after, upto) of the key ranges that differ.
        not_there: requested keys that had no document at the recovery target.
        blockers: see `unique_keys`. None if the table has no unique index.
        functions: the indexes and the write hook that an existing table gets after its rows. `write` removes those
            that the server refuses.
        old_indexes, had_hook: what it had before.
        notices: what the user should know about its constraints. The first plan also has those about users.
    """

    past: TableAtTarget
    name: TableName
    is_new: bool
    inserted: int = 0
    changed: int = 0
    deleted: int = 0
    ranges: list[tuple[bytes | None, bytes | None]] = field(default_factory=list)
    not_there: list[Any] = field(default_factory=list)
    blockers: list[bytes] | None = None
    functions: TableInfo = field(default_factory=TableInfo)
    old_indexes: Sequence[str] = ()
    had_hook: bool = False
    notices: list[str] = field(default_factory=list)

    @property
    def is_destructive(self) -> bool:
        """Whether existing rows would be overwritten or deleted."""
        return bool(self.changed or self.deleted)

    def count(self, change: RangeDiff) -> None:
        self.inserted += len(change.inserted)
        self.changed += len(change.changed)
        self.deleted += len(change.deleted)

    def split_functions(self) -> tuple[TableInfo, TableInfo]:
        """Returns those of `functions` that are new, and those that replace another."""
        indexes, hook = self.functions.indexes, self.functions.hook
        new = tuple(index for index in indexes if index.name not in self.old_indexes)
        old = tuple(index for index in indexes if index.name in self.old_indexes)
        new_hook, old_hook = (None, hook) if self.had_hook else (hook, None)
        return TableInfo(indexes=new, hook=new_hook), TableInfo(indexes=old, hook=old_hook)

    def as_plain(self) -> dict[str, Any]:
        counts = {"inserted": self.inserted, "changed": self.changed, "deleted": self.deleted}
        missing = {"not_there": self.not_there} if self.not_there else {}
        functions = {
            name: {"indexes": [index.name for index in info.indexes], "write_hook": info.hook is not None}
            for name, info in zip(("added", "replaced"), self.split_functions(), strict=True)
            if info.indexes or info.hook
        }
        return {"table": str(self.name), "is_new": self.is_new, **counts, **missing, **functions}


class RemoteRestore:
    """One restore. `tables` pairs each table with its target name; `keys` limits it to some documents of one table."""

    def __init__(
        self, target: ConnectionParams, tables: Sequence[tuple[TableAtTarget, TableName]], keys: Sequence[bytes] | None
    ) -> None:
        self._target = target
        self._tables = tables
        self._keys = keys
        self._session = DriverSession(target)
        self.written_bytes = 0

    def check_permissions(self) -> None:
        """Raises ToolFailed if the user lacks any that the restore needs."""
        configs = table_configs(self._session, "write_hook")
        creator = TableCreator(self._session, lambda _: None)
        needs: list[Need] = [("read", SYSTEM_DATABASE, "server_status")]
        for past, name in self._tables:
            needs += row_needs(name, bool(configs.get(name, {}).get("write_hook")))
            needs += () if name in configs else creator.needs(past, name)
        require_permissions(self._session, needs)

    def survey(self, bar: ProgressBar, *, with_functions: bool = False) -> list[TablePlan]:
        """Plans the changes. Raises ToolFailed, as for another primary key or an unproved state.

        `with_functions` gives tables their indexes and write hooks even if they have rows.
        """
        configs = table_configs(self._session, "id", "primary_key", "indexes", "write_hook", EXPIRY)
        bar.measure_by_rows(sum(past.rows for past, _ in self._tables))
        plans = []
        for past, name in self._tables:
            config = configs.get(name, {})
            key = config.get("primary_key")
            if key is not None and key != past.primary_key:
                raise ToolFailed(
                    f"{name} has the primary key `{key}` there; at the recovery target it was `{past.primary_key}`.",
                    "Restore it under another name with --as, or drop it there first.",
                )
            plans.append(plan := self._plan(past, name, key is None, bar))
            plan.notices += [] if past.verdict is None else past.verdict.notices()
            is_empty = plan.inserted == past.rows and not plan.deleted and self._keys is None
            if self._keys is None:
                self._plan_definition(plan, config, is_empty=is_empty, with_functions=with_functions)
            if is_empty and EXPIRY not in config and plan.past.info.settings.get(EXPIRY):
                plan.notices.append(paused_notice(str(name)))
            elif EXPIRY in config and not config[EXPIRY]["paused"]:
                plan.notices.append(expiring_notice(str(name)))
            if not plan.is_new and (indexes := (target := self._side(plan)).unique_indexes()):
                plan.blockers = find_blockers(past.side, target, indexes, self._changes(plan))
        require_proved(plan.past.verdict for plan in plans if plan.is_destructive)
        if plans and self._keys is None:
            table_ids = {name: config["id"] for name, config in configs.items()}
            plans[0].notices += account_notices(self._session, self._tables, table_ids)
        return plans

    def _plan_definition(self, plan: TablePlan, config: Row, *, is_empty: bool, with_functions: bool) -> None:
        if (constraints := constraints_of(plan.past.info)) and not is_rewinddb(self._session):
            plan.notices.append(f"{plan.name} loses {' and '.join(constraints)}, which RethinkDB does not support.")
            plan.past = replace(plan.past, info=without_constraints(plan.past.info))
        if plan.is_new or (is_empty and not with_functions):
            return  # `create_tables` completes it
        missing = missing_functions(self._session, plan.name, config, plan.past.info)
        if with_functions:
            plan.functions, plan.old_indexes, plan.had_hook = missing, config["indexes"], bool(config.get("write_hook"))
        else:
            plan.notices += (
                f"{plan.name} has rows, so it does not get its former {one}." for one in function_names(missing)
            )

    def _plan(self, past: TableAtTarget, name: TableName, is_new: bool, bar: ProgressBar) -> TablePlan:
        plan = TablePlan(past, name, is_new)
        if not is_new:
            schema.wait_for_table(self._session, name, "ready_for_reads")
        if self._keys is not None:
            if is_new:
                raise ToolFailed(
                    f"Table {name} does not exist on that server.", "Omit --key to restore the whole table."
                )
            plan.count(diff_keys(past.side, self._side(plan), self._keys))
            found = {key for key, _ in past.side.digests_of(self._keys)}
            plan.not_there = [key_from_bytes(key) for key in self._keys if key not in found]
        elif is_new:
            plan.inserted = past.rows
            plan.ranges.append((None, None))
        else:
            for change in diff_ranges(past.side, self._side(plan)):
                bar.add(rows=len(change.inserted))
                plan.count(change)
                if not change.is_any:
                    continue
                if plan.ranges and plan.ranges[-1][1] == change.after:
                    plan.ranges[-1] = (plan.ranges[-1][0], change.upto)
                else:
                    plan.ranges.append((change.after, change.upto))
        return plan

    def _side(self, plan: TablePlan) -> RemoteTable:
        return RemoteTable(self._session, plan.name, plan.past.primary_key)

    def write(self, plans: Sequence[TablePlan], bar: ProgressBar, warn: Callable[[str], None]) -> None:
        """Applies the plans. On ToolFailed, what has been written stays."""
        tables = self.create_tables(plans, warn)
        bar.measure_by_rows(sum(plan.inserted + plan.changed for plan in plans))
        loader = RowLoader(LoadOptions(target=self._target, clients=CLIENTS, force=True), bar)
        try:
            for plan in plans:
                table = tables[plan.past.name]
                table.keeps_rows = not plan.is_destructive
                if self._keys is None and table.keeps_rows and plan.inserted == plan.past.rows:
                    for rows in plan.past.side.batches():
                        self._put(loader, table, rows)
                    continue
                if plan.blockers is not None:
                    self._free_unique_keys(plan, plan.blockers, table.has_hook, warn)
                for change in self._changes(plan):
                    self._apply(plan, table, change, loader)
            loader.finish()
        except BaseException:
            loader.stop()
            raise
        for plan in plans:
            if plan.changed:
                self._rewrite_skipped_rows(plan, tables[plan.past.name].has_hook)
            self._session.run(f"sync {plan.name}", r.db(plan.name.database).table(plan.name.table).sync())
        functions = [schema.TableLoadPlan(plan.past.name, plan.name, plan.functions) for plan in plans]
        _, version = server_version(self._session)
        schema.restore_indexes(self._session, functions, version, warn, bar)
        hooked = schema.restore_write_rules(self._session, functions, version, warn)
        for plan in plans:
            indexes = plan.functions.indexes
            refused = missing_functions(self._session, plan.name, {}, plan.functions).indexes if indexes else ()
            hook = plan.functions.hook if plan.name in hooked else None
            plan.functions = TableInfo(indexes=tuple(one for one in indexes if one not in refused), hook=hook)

    def _rewrite_skipped_rows(self, plan: TablePlan, has_hook: bool) -> None:
        """Deletes and inserts the rows that the server has taken for unchanged: see `equal_rows`."""
        target, primary_key = self._side(plan), plan.past.primary_key
        writer = ConditionalWriter(self._session, plan.name, primary_key, has_hook)
        for keys in filter(None, (change.changed for change in self._changes(plan))):
            rows = skipped_rows(target, plan.past.side, keys, primary_key)
            writer.replace(row._replace(new=None) for row in rows)
            writer.replace(row._replace(old=None) for row in rows)
            if rows and diff_keys(plan.past.side, target, [row.key for row in rows]).is_any:
                raise ToolFailed(
                    f"Some rows of {plan.name} that differed only in a time zone are not restored.", "Restore again."
                )

    def create_tables(self, plans: Sequence[TablePlan], warn: Callable[[str], None]) -> dict[TableName, LoadedTable]:
        """Creates missing tables with the definitions that they had."""
        planned = {plan.name: schema.TableLoadPlan(plan.past.name, plan.name, plan.past.info) for plan in plans}
        _, version = server_version(self._session)
        creator, new = TableCreator(self._session, warn), {plan.name for plan in plans if plan.is_new}
        for one in plans:
            if one.is_new and one.past.placement is not None:
                creator.create(one.past, one.past.placement, one.name)
            elif one.is_new and one.past.verdict is not None:
                warn(f"The shards, replicas and grants of {one.past.name} were not recorded, so {one.name} lacks them.")
        tables = schema.prepare_tables(
            self._session, list(planned.values()), version, CreatedObjects(), force=True, create={}
        )
        for table in tables.values():
            table.is_new = table.name in new
        if self._keys is None:
            incomplete = [lacking for plan in planned.values() for lacking in self._lacking(plan, tables[plan.source])]
            schema.restore_indexes(self._session, incomplete, version, warn)
            hooked = schema.restore_write_rules(self._session, incomplete, version, warn)
            for plan in incomplete:
                tables[plan.source].has_hook |= plan.target in hooked
            schema.restore_expiry(self._session, incomplete, lambda _: None, warn)
        return tables

    def _lacking(self, plan: schema.TableLoadPlan, table: LoadedTable) -> list[schema.TableLoadPlan]:
        """Returns the indexes and hook that an empty table lacks, since an interrupted run may have created it."""
        stored = r.db(table.name.database).table(table.name.table)
        if not table.is_new and not self._session.run(f"read {table.name}", stored.is_empty()):
            return []
        present = schema.index_functions(self._session, table.name)
        indexes = tuple(
            index for index in plan.info.indexes if index.name not in present or schema.has_index(present, index)
        )
        hook = None if table.has_hook else plan.info.hook
        return [replace(plan, info=replace(plan.info, indexes=indexes, hook=hook))]

    def _free_unique_keys(
        self, plan: TablePlan, blockers: list[bytes], ignores_hook: bool, warn: Callable[[str], None]
    ) -> None:
        """Makes the rows that are in the way of others give up their keys."""
        target = self._side(plan)
        for change in self._changes(plan) if plan.deleted else ():
            if change.deleted:
                target.delete(change.deleted, ignores_hook)
        target.free_keys(blockers, plan.past.side.rows, ignores_hook, warn)

    def _changes(self, plan: TablePlan) -> Iterable[RangeDiff]:
        if self._keys is not None:
            yield diff_keys(plan.past.side, self._side(plan), self._keys)
            return
        for after, upto in plan.ranges:
            yield from diff_ranges(plan.past.side, self._side(plan), after, upto)

    def _apply(self, plan: TablePlan, table: LoadedTable, change: RangeDiff, loader: RowLoader) -> None:
        if keys := [*change.inserted, *change.changed]:
            self._put(loader, table, plan.past.side.rows(keys))
        if change.deleted and not table.keeps_rows:
            self._side(plan).delete(change.deleted, table.has_hook)

    def _put(self, loader: RowLoader, table: LoadedTable, rows: list[bytes]) -> None:
        self.written_bytes += sum(map(len, rows))
        loader.put(table, rows)

    def close(self) -> None:
        self._session.close()
