"""Copies the writes that a failover left behind into the new cluster, for `rewinddb restore --since`.

The old cluster may have accepted writes after the point at which its standby took over, and the new cluster has had
writes of its own since. A rescue is therefore a three-way merge. It compares each row at an earlier and a later
recovery target of the old cluster with the row at the destination:

    earlier   later   destination
    A         B       A             B is written
    A         B       B             nothing to do
    A         B       anything else a conflict, and the row is left alone

Invariant: a row is written only if the destination has the earlier version, which the write itself checks.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

from rewinddb.backup.vaults.planning.proved_states import Verdict, require_proved
from rewinddb.backup.vaults.planning.replication_gaps import format_gap_lines, gaps_field
from rewinddb.dump.driver_client import ConnectionParams, DriverSession, is_rewinddb, r, table_configs
from rewinddb.dump.schema import wait_for_table
from rewinddb.migration.restore_into.conditional_writes import ConditionalWriter, Replacement, rows_by_key
from rewinddb.migration.restore_into.remote_table import RemoteTable
from rewinddb.migration.restore_into.restore import RemoteRestore, TablePlan
from rewinddb.migration.restore_into.table_diff import RowSource, diff_ranges
from rewinddb.migration.restore_into.target_tables import TableAtTarget
from rewinddb.model.erasure import ERASURE_LIST, Erasure, KeyDigests
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE, TableName
from rewinddb.model.text.formatting import plural

BATCH_ROWS: Final = 200


class NoRows:
    """A table that does not exist. Implements `RowSource`."""

    def versions(self, after: bytes | None, upto: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        return []

    def digests_of(self, keys: Sequence[bytes]) -> list[tuple[bytes, bytes]]:
        return []

    def rows(self, keys: Sequence[bytes]) -> list[bytes]:
        return []

    def batches(self) -> Iterator[list[bytes]]:
        return iter(())


@dataclass(slots=True)
class TableRescue:
    """The rescue of one table. `counts` has its name at the destination, and the numbers of written rows.

    Attributes:
        exists: the destination has it. If not, and it is not new, it was dropped there.
        erased: the keys that the destination has erased in it. `skipped` counts those that were met.
        verdicts: whether it is proved complete at each target, if it was a replica.
        keys: the keys that differ between the targets, if the log has supplied them.
    """

    counts: TablePlan
    earlier: RowSource
    exists: bool
    has_hook: bool
    erased: list[KeyDigests]
    verdicts: list[Verdict]
    keys: list[bytes] | None
    conflicts: list[bytes] = field(default_factory=list)
    skipped: int = 0


def read_erasure_list(session: DriverSession) -> list[Erasure]:
    """Returns the destination's erasures, whose rows a rescue must not bring back."""
    if not is_rewinddb(session):
        return []
    query = r.db(SYSTEM_DATABASE).table(ERASURE_LIST.name)
    return msgspec.convert(session.run("read the erasure list", query), list[Erasure])


@dataclass(eq=False, repr=False)
class Rescue:
    """Runs one rescue into the server `target`.

    `tables` pairs each table at the later target with its name at the destination. Methods raise ToolFailed.

    With `follows_renames`, a table that the destination has renamed is found by its ID. The rows of
    `source_erasures` are hidden at both targets, so they can only be reported. `changed_keys` returns the keys that
    differ in a table that exists at both, or None to have all its rows compared.
    """

    target: ConnectionParams
    earlier: Sequence[TableAtTarget]
    tables: Sequence[tuple[TableAtTarget, TableName]]
    follows_renames: bool
    source_erasures: Sequence[Erasure]
    changed_keys: Callable[[TableName], list[bytes] | None]

    def __post_init__(self) -> None:
        self._session = DriverSession(self.target)

    def run(self, is_dry: bool, warn: Callable[[str], None]) -> list[TableRescue]:
        """Rescues all tables, and returns the outcome for each.

        A dry run cannot tell which rows a constraint of the destination would refuse.
        """
        rescues = list(self._match(warn))
        for one in rescues:
            if any(verdict.gap for verdict in one.verdicts):
                trial = replace(one, counts=replace(one.counts), conflicts=[])
                self._rescue(trial, is_dry=True)
                require_proved(one.verdicts if trial.counts.is_destructive else ())
                for line in format_gap_lines(gaps_field([verdict.gap for verdict in one.verdicts if verdict.gap])):
                    warn(line)
        if not is_dry and (new := [one for one in rescues if one.counts.is_new]):
            with closing(RemoteRestore(self.target, [], None)) as creator:
                created = creator.create_tables([one.counts for one in new], warn)
            for one in new:
                one.exists, one.has_hook = True, created[one.counts.past.name].has_hook
        for one in rescues:
            self._rescue(one, is_dry)
        return rescues

    def close(self) -> None:
        self._session.close()

    def _match(self, warn: Callable[[str], None]) -> Iterator[TableRescue]:
        """Pairs each table at the later target with its earlier state, and with its table at the destination."""
        configs = table_configs(self._session, "id", "primary_key", "write_hook")
        names = {config["id"]: name for name, config in configs.items()} if self.follows_renames else {}
        erasures = read_erasure_list(self._session)
        self._warn_of_missing_erasures(erasures, warn)
        unpaired = list(self.earlier)
        for later, name in self.tables:
            earlier = _earlier_state(later, unpaired)
            unpaired = [one for one in unpaired if one is not earlier]
            name = names.get((earlier or later).uuid, name)
            config = configs.get(name)
            if config is not None:
                _check_primary_key(name, config["primary_key"], later)
            uuids = {later.uuid, (earlier or later).uuid, config and config["id"]}
            yield TableRescue(
                TablePlan(later, name, is_new=config is None and earlier is None),
                NoRows() if earlier is None else earlier.side,
                exists=config is not None,
                has_hook=bool(config and config.get("write_hook")),
                erased=[one.keys for one in erasures if any(uuid in uuids for _, uuid in one.tables)],
                verdicts=[one.verdict for one in (earlier, later) if one is not None and one.verdict is not None],
                keys=self.changed_keys(later.name) if earlier is not None and earlier.uuid == later.uuid else None,
            )
        for table in unpaired:
            warn(f"{table.name} was dropped between the two targets. It is not dropped at the destination.")

    def _warn_of_missing_erasures(self, at_destination: Sequence[Erasure], warn: Callable[[str], None]) -> None:
        """Warns of each erasure in a selected table that only the source has had."""
        known, selected = {one.id for one in at_destination}, {later.uuid for later, _ in self.tables}
        for one in self.source_erasures:
            if one.id not in known and any(uuid in selected for _, uuid in one.tables):
                warn(
                    f"The source erased {plural(len(one.keys.digests), 'row')} of {one.name} at log index "
                    f"{one.log_index}. The keys are not recorded, so repeat that `rewinddb erase` at the destination."
                )

    def _rescue(self, table: TableRescue, is_dry: bool) -> None:
        later = table.counts.past.side
        destination = RemoteTable(self._session, table.counts.name, table.counts.past.primary_key)
        refused: list[bytes] = []
        must_wait = table.exists
        compared = ([*one.deleted, *one.changed, *one.inserted] for one in diff_ranges(later, table.earlier))
        for differing in compared if table.keys is None else [table.keys]:
            keys = [key for key in differing if not any(key in erased for erased in table.erased)]
            table.skipped += len(differing) - len(keys)
            if keys and must_wait:
                wait_for_table(self._session, table.counts.name, "ready_for_reads")
                must_wait = False
            refused += self._apply(table, destination, keys, is_dry)
        while refused:  # a row may need a unique key that a later one has given up
            before, refused = refused, self._apply(table, destination, refused, is_dry)
            if len(refused) == len(before):
                table.conflicts += refused
                return

    def _apply(self, table: TableRescue, destination: RemoteTable, keys: list[bytes], is_dry: bool) -> list[bytes]:
        """Writes or counts these rows. Returns those that the destination has refused or has just changed."""
        counts, refused = table.counts, []
        for at in range(0, len(keys), BATCH_ROWS):
            batch = keys[at : at + BATCH_ROWS]
            old, new = dict(table.earlier.digests_of(batch)), dict(counts.past.side.digests_of(batch))
            present = dict(destination.digests_of(batch)) if table.exists else {}
            can_write = table.exists or counts.is_new
            pending = [key for key in batch if present.get(key) != new.get(key)]
            ready = [key for key in pending if can_write and present.get(key) == old.get(key)]
            table.conflicts += [key for key in pending if not can_write or present.get(key) != old.get(key)]
            written = set(ready) if is_dry or not ready else self._write(table, ready)
            refused += [key for key in ready if key not in written]
            counts.inserted += sum(key not in old for key in written)
            counts.deleted += sum(key not in new for key in written)
            counts.changed += sum(key in old and key in new for key in written)
        return refused

    def _write(self, table: TableRescue, keys: list[bytes]) -> set[bytes]:
        """Replaces each row that is still the earlier version, and returns the keys of those that it has replaced."""
        name, primary_key = table.counts.name, table.counts.past.primary_key
        old, new = (rows_by_key(side.rows(keys), primary_key) for side in (table.earlier, table.counts.past.side))
        writer = ConditionalWriter(self._session, name, primary_key, table.has_hook)
        return writer.replace(Replacement(key, old.get(key), new.get(key)) for key in keys)


def _earlier_state(later: TableAtTarget, candidates: Sequence[TableAtTarget]) -> TableAtTarget | None:
    """Returns the same table, even if it was renamed, or else the one that it has replaced under its name."""
    same = [one for one in candidates if one.uuid == later.uuid]
    namesakes = [one for one in candidates if one.name == later.name]
    return next(iter(same or namesakes), None)


def _check_primary_key(name: TableName, at_destination: str, later: TableAtTarget) -> None:
    if at_destination != later.primary_key:
        raise ToolFailed(
            f"{name} has the primary key `{at_destination}` there, and not `{later.primary_key}`.",
            "Leave it out with -i, or rescue it under another name with --as.",
        )
