"""The databases, tables and users in the directories of one RethinkDB server or cluster, without reading any rows.

Where the directories disagree, the newest value counts, as it would once their servers had connected.
"""

import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import combinations
from pathlib import Path
from typing import Any, Final

from rewinddb.migration.directories.block_file import BlockFile
from rewinddb.migration.directories.findings import Damaged, Finding, KeySpan, clause
from rewinddb.migration.directories.hash_shard import HashShard
from rewinddb.migration.directories.records import NO_BRANCH, BasicConfig, Stamp, StoredUser, TableState
from rewinddb.migration.directories.replicas import TableCopy, choose_sources, has_run_since
from rewinddb.migration.directories.server_directory import ServerDirectory
from rewinddb.migration.directories.trees import HASH_SHARDS, KeyRange
from rewinddb.model.documents import replace
from rewinddb.model.errors import BadSetting, ReqlError, UnfitArchive
from rewinddb.model.selection import SYSTEM_DATABASE, Selection, TableName
from rewinddb.model.users import NO_GRANTS, User, with_credential
from rewinddb.proxy.auth import Credential, keys_from_salted_password
from rewinddb.reql.terms.indexes import hook_from_blob, index_from_blob
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.host.rethinkdb_files import excluding_rethinkdb

RECOVERED_DATABASE: Final = "recovered"
EVERYTHING: Final = Selection()


@dataclass
class SourceTable:
    """A table. `indexes` and `hook` are the blobs of those functions that RewindDB can run.

    Attributes:
        basic: None if no metadata names the table.
        state: None if no directory has its Raft state.
        is_empty: it has no file, and is known to have no rows.
        notices: differences from RethinkDB that are no reason to refuse.
    """

    uuid: str
    name: TableName
    basic: BasicConfig | None
    state: TableState | None
    primary_key: str = "id"
    indexes: dict[str, bytes] = field(default_factory=dict)
    hook: bytes | None = None
    copies: list[TableCopy] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    notices: list[str] = field(default_factory=list)
    is_empty: bool = False

    @property
    def is_readable(self) -> bool:
        return bool(self.copies) or self.is_empty

    def report(self, problem: str, lost_rows: int | None = 0, key_ranges: Iterable[KeySpan] = ()) -> None:
        self.findings.append(Finding(str(self.name), problem, lost_rows, tuple(key_ranges)))


@contextmanager
def open_source(paths: Sequence[Path], selection: Selection = EVERYTHING) -> Iterator[Source]:
    """Keeps RethinkDB out of the directories until the block ends.

    Raises FolderInUse, UnsupportedFormat, ToolFailed, or BadSetting for directories of different clusters.
    """
    sys.setrecursionlimit(max(sys.getrecursionlimit(), RECURSION_LIMIT))
    with ExitStack() as locks:
        distinct = list({path.resolve(): path for path in paths}.values())
        for path in distinct:
            locks.enter_context(excluding_rethinkdb(path))
        yield Source([ServerDirectory(path) for path in distinct], selection)


class Source:
    """`databases` has the names by ID, and `table_names` those of all tables, of which `tables` are the selected."""

    def __init__(self, directories: Sequence[ServerDirectory], selection: Selection) -> None:
        _check_one_cluster(directories)
        self.directories = directories
        self._findings = [finding for directory in directories for finding in directory.findings]
        self._dropped = {uuid for one in directories for uuid, name in one.databases.items() if name is None}
        ids = {uuid for one in directories for uuid in (*one.tables, *one.remote_tables, *one.table_files)}
        self._notices: list[str] = []
        self.databases = self._merge_databases(ids)
        self.users = {name: _user(name, stored) for name, stored in _newest(one.users for one in directories).items()}
        taken: set[TableName] = set()
        self._empty_twins = self._find_empty_twins(ids)
        by_claim = sorted(ids, key=lambda uuid: (self._is_orphan(uuid), uuid in self._empty_twins, uuid))
        tables = sorted((self._describe(uuid, taken) for uuid in by_claim), key=lambda table: table.name)
        self.table_names = {table.uuid: table.name for table in tables}
        self.tables = [table for table in tables if selection.holds(table.name.database, table.name.table or "")]
        for table in tables if len(directories) > 1 else self.tables:
            self._open_copies(table)
        outdated = self._mark_outdated_copies(tables)
        at_hand = {one.server_id for one in directories if one.path not in outdated}
        for table in self.tables:
            _keep_usable_functions(table)
            if not table.is_empty:
                _report_ranges(table, at_hand)

    @property
    def findings(self) -> list[Finding]:
        return [*self._findings, *(finding for table in self.tables for finding in table.findings)]

    @property
    def notices(self) -> list[str]:
        return [*self._notices, *(f"{table.name}: {notice}." for table in self.tables for notice in table.notices)]

    def _merge_databases(self, table_ids: Collection[str]) -> dict[str, str]:
        """Servers that were started before they were joined each bring a `test`. An empty twin gives up the name."""
        used = {basic.database_id for uuid in table_ids if (basic := self._newest_config(uuid)[0]) is not None}
        known = [one.databases for one in self.directories]
        names = _newest({uuid: name for uuid, name in databases.items() if name is not None} for databases in known)
        merged: dict[str, str] = {}
        taken = {SYSTEM_DATABASE}
        for uuid in sorted(names.keys() - self._dropped, key=lambda uuid: (uuid not in used, uuid)):
            name = names[uuid]
            if name in taken:
                name = f"{name}_{uuid.replace('-', '_')}"
                if uuid in used:
                    twins = f"two databases are called {names[uuid]}; rename one in RethinkDB, or it becomes {name}"
                    self._findings.append(Finding(None, twins))
                else:
                    self._notices.append(f"Two databases are called {names[uuid]}. The empty one becomes {name}.")
            merged[uuid] = name
            taken.add(name)
        return merged

    def _newest_config(self, uuid: str) -> tuple[BasicConfig | None, TableState | None]:
        states = [one.tables[uuid] for one in self.directories if uuid in one.tables]
        state = max(states, key=lambda one: one.position, default=None)
        configs = [(one.position, one.config.basic) for one in states]
        configs += [(known.position, known.basic) for one in self.directories if (known := one.remote_tables.get(uuid))]
        return max(configs)[1] if configs else None, state

    def _find_empty_twins(self, table_ids: Collection[str]) -> set[str]:
        """Two clients that create a table at the same time can both succeed. An empty twin gives up the name."""
        configs = {uuid: basic for uuid in table_ids if (basic := self._newest_config(uuid)[0]) is not None}
        counts = Counter((basic.database_id, basic.name) for basic in configs.values())
        twins = (uuid for uuid, basic in configs.items() if counts[basic.database_id, basic.name] > 1)
        return {
            uuid
            for uuid in twins
            if all(_has_no_rows(one.path / uuid) for one in self.directories if uuid in one.table_files)
        }

    def _is_orphan(self, uuid: str) -> bool:
        """A table that is created while its database is being dropped outlives it."""
        basic, _ = self._newest_config(uuid)
        return basic is not None and basic.database_id in self._dropped

    def _describe(self, uuid: str, taken: set[TableName]) -> SourceTable:
        (basic, state), is_orphan = self._newest_config(uuid), self._is_orphan(uuid)
        suffix = "".join(character if character.isascii() and character.isalnum() else "_" for character in uuid)
        database = None if basic is None else self.databases.get(basic.database_id)
        name = TableName(database or RECOVERED_DATABASE, basic.name if basic else f"table_{suffix}")
        table = SourceTable(
            uuid, name._replace(table=f"{name.table}_{suffix}") if name in taken else name, basic, state
        )
        if basic is None:
            table.report(f"no metadata names the table in the file {uuid}")
        elif is_orphan:
            table.notices.append(f"the table {basic.name} has this name now, because its database was dropped")
        elif database is None:
            table.report("its database is unknown")
        if name in taken and uuid in self._empty_twins:
            table.notices.append(f"it is empty, and has this name now, because another table is also called {name}")
        elif name in taken and not is_orphan:
            table.report(f"another table is also called {name}; rename one of them in RethinkDB")
        taken.add(table.name)
        if basic is not None:
            table.primary_key = basic.primary_key
        if state is not None:
            table.indexes, table.hook = dict(state.config.indexes), state.config.hook
        return table

    def _open_copies(self, table: SourceTable) -> None:
        positions = [
            one.remote_tables[table.uuid].position for one in self.directories if table.uuid in one.remote_tables
        ]
        newest = max([*positions, table.state.position]) if table.state else None
        is_unused = self._was_never_used(table, newest)
        if is_unused and not any(table.uuid in one.table_files for one in self.directories):
            table.is_empty = True
            table.notices.append("it is empty, because RethinkDB stopped while creating it")
        for directory in self.directories:
            path, own = directory.path / table.uuid, directory.tables.get(table.uuid)
            if table.uuid not in directory.table_files:
                if own is not None and not is_unused:
                    table.report(f"its file {path} is missing")
                continue
            try:
                with BlockFile(path) as file:
                    shards = [HashShard(file, number) for number in range(HASH_SHARDS)]
                    if table.state is None and not table.copies:
                        _infer_definition(table, shards)
            except Damaged as error:
                table.report(f"its file {path} cannot be read: {error.message}")
                continue
            for doubt in file.doubts:
                table.report(f"its file {path} is damaged: {doubt}")
            is_behind = newest is not None and (own is None or own.position < newest)
            versions = [shard.versions for shard in shards]
            table.copies.append(TableCopy(path, directory.server_id, versions, file.blocks.stored_bytes(), is_behind))

    def _was_never_used(self, table: SourceTable, newest: tuple[int, int] | None) -> bool:
        """RethinkDB records a table before it creates the file, and accepts writes only after it records a branch."""
        state, intact = table.state, {one.server_id for one in self.directories if not one.findings}
        if state is None or state.position != newest or not state.servers <= intact:
            return False
        return set(state.branches.values()) == {NO_BRANCH}

    def _mark_outdated_copies(self, tables: Sequence[SourceTable]) -> set[Path]:
        """Returns the directories that are old copies. One table can reveal that for all others."""
        outdated = {
            one.path
            for one in self.directories
            for other in self.directories
            if one.server_id is not None and one.server_id == other.server_id
            if one.commit_counter < other.commit_counter
        }
        by_path = {one.path: one for one in self.directories}
        for table in tables:
            for copy in table.copies:
                own = by_path[copy.path.parent].tables.get(table.uuid)
                if table.state is not None and own is not None and has_run_since(copy, own, table.state):
                    outdated.add(copy.path.parent)
        for table in tables:
            for copy in table.copies:
                copy.is_outdated = copy.path.parent in outdated
        return outdated


def _has_no_rows(path: Path) -> bool:
    try:
        with BlockFile(path) as file:
            return all(HashShard(file, number).counted_rows == 0 for number in range(HASH_SHARDS))
    except Damaged:  # which `_open_copies` reports
        return False


def _check_one_cluster(directories: Sequence[ServerDirectory]) -> None:
    """The servers of a cluster share the IDs of its databases, including the dropped ones."""
    for one, other in combinations(directories, 2):
        if one.databases and other.databases and one.databases.keys().isdisjoint(other.databases):
            raise BadSetting(
                f"{one.path} and {other.path} belong to different RethinkDB clusters.", "Restore them one at a time."
            )


def _newest[T](maps: Iterable[Mapping[str, tuple[Stamp, T | None]]]) -> dict[str, T]:
    """Merges maps in which None is a deletion."""
    newest: dict[str, tuple[Stamp, T | None]] = {}
    for values in maps:
        newest.update({key: one for key, one in values.items() if key not in newest or one[0] > newest[key][0]})
    return {key: value for key, (_, value) in newest.items() if value is not None}


def _user(name: str, stored: StoredUser) -> User:
    credential = Credential(stored.salt, stored.iterations, *keys_from_salted_password(stored.salted_password))
    user = with_credential(None, credential.to_document(), stored.has_password)
    return replace(user, permissions=NO_GRANTS if name == "admin" else stored.grants)


def _infer_definition(table: SourceTable, shards: Sequence[HashShard]) -> None:
    """Takes the indexes, and the primary key if necessary, from the table's own file."""
    errors = []
    for shard in shards:
        try:
            table.indexes = {name: index.blob for name, index in shard.indexes().items()}
            break
        except UnfitArchive as error:
            errors.append(clause(error))
    else:
        table.report(f"its indexes are unknown: {errors[0]}")
    if table.basic is None:
        fields = [names for shard in shards for names in shard.primary_key_candidates() if names]
        common = set.intersection(*fields) or fields[0] if fields else {"id"}
        table.primary_key = "id" if "id" in common else min(common)


def _keep_usable_functions(table: SourceTable) -> None:
    def is_usable(what: str, decode: Callable[[bytes], Any], blob: bytes) -> bool:
        try:
            decode(blob)
        except (UnfitArchive, ReqlError) as error:
            table.report(f"{what} cannot be carried over: {clause(error)}")
            return False
        return True

    table.indexes = {
        name: blob for name, blob in table.indexes.items() if is_usable(f"the index `{name}`", index_from_blob, blob)
    }
    if table.hook is not None and not is_usable("its write hook", hook_from_blob, table.hook):
        table.hook = None


def _report_ranges(table: SourceTable, at_hand: Collection[str | None]) -> None:
    """Reports each problem once, although it usually concerns all hash shards."""
    names = {} if table.state is None else table.state.config.server_names | table.state.server_names
    found: dict[tuple[str, bool], set[KeyRange]] = {}
    for shard in range(HASH_SHARDS):
        for keys, problem, voters, is_missing in choose_sources(table.state, table.copies, shard).problems:
            if absent := sorted(names.get(voter, voter) for voter in voters if voter not in at_hand):
                problem += f" (add the current directory of the server {' or '.join(absent)})"
            elif table.state is None and table.basic is not None:
                problem += " (add the directories of the other servers)"
            found.setdefault((problem, is_missing), set()).add(keys)
    for (problem, is_missing), ranges in found.items():
        table.report(problem, None if is_missing else 0, (KeySpan.of(*keys) for keys in sorted(ranges)))
