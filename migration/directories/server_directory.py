"""The data directory of one RethinkDB server: its table files, and the records of its metadata file.

Block 0 of that file has "RDm", a version letter and the root of a tree with these keys:

    server_id, server_config                  the server's ID; its name and tags
    cluster_semilattice, auth_semilattice     databases; users
    table.active/ID                           a table that this server holds, whose Raft state is in
    table.header/ID, .snapshot/ID, .log/ID/N  and is current only with all log entries applied
    table.inactive/ID                         a table that only other servers hold
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path

from rewinddb.migration.directories.block_file import BlockFile, check_version
from rewinddb.migration.directories.findings import Damaged, Finding, clause
from rewinddb.migration.directories.hash_shard import FIRST_VERSION_LETTER
from rewinddb.migration.directories.records import RecordReader, RemoteTable, Stamp, StoredUser, TableState
from rewinddb.migration.directories.trees import BlockStore
from rewinddb.model.errors import UnfitArchive
from rewinddb.server.host.rethinkdb_files import METADATA, rethinkdb_files


class ServerDirectory:
    """What cannot be read is absent from the attributes, and named in `findings`.

    Raises UnsupportedFormat or ToolFailed.

    Attributes:
        table_files: by table ID, as are `tables` and `remote_tables`.
        commit_counter: of the metadata file. It orders copies of one server's directory.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.findings: list[Finding] = []
        self.server_id: str | None = None
        self.server_name = ""
        self.server_tags: list[str] = []
        self.commit_counter = 0
        self.databases: dict[str, tuple[Stamp, str] | None] = {}
        self.users: dict[str, tuple[Stamp, StoredUser | None]] = {}
        self.tables: dict[str, TableState] = {}
        self.remote_tables: dict[str, RemoteTable] = {}
        self.table_files = {file.name: file for file in rethinkdb_files(path)}
        try:
            if self.table_files.pop(METADATA, None) is None:
                raise Damaged("it is missing")
            with BlockFile(path / METADATA) as file:
                self._read_metadata(file)
        except Damaged as error:
            self._report(f"{error.message}, so the names of tables, their write hooks and all users are lost")

    def _report(self, problem: str) -> None:
        self.findings.append(Finding(None, f"{self.path / METADATA}: {problem}"))

    def _read_metadata(self, file: BlockFile) -> None:
        self.commit_counter = file.commit.counter
        for doubt in file.doubts:
            self._report(doubt)
        records = _Records(file, self._report)
        self.server_id = records.read("server_id", RecordReader.uuid)
        self.server_name, self.server_tags = records.read("server_config", RecordReader.server_config) or ("", [])
        self.databases = records.read("cluster_semilattice", RecordReader.databases) or {}
        self.users = records.read("auth_semilattice", RecordReader.users) or {}
        if self.users.get("admin", (None, None))[1] is None:
            self._report("the users and their passwords are lost")
        for table_id in records.suffixes("table.inactive/"):
            if (remote := records.read(f"table.inactive/{table_id}", RecordReader.inactive_table)) is not None:
                self.remote_tables[table_id] = remote
        for table_id in sorted({*records.suffixes("table.active/"), *records.suffixes("table.snapshot/")}):
            if (state := self._read_table(records, table_id)) is not None:
                self.tables[table_id] = state

    def _read_table(self, records: _Records, table_id: str) -> TableState | None:
        state = records.read(f"table.snapshot/{table_id}", RecordReader.raft_snapshot)
        if state is None:
            return None
        state.epoch = records.read(f"table.active/{table_id}", RecordReader.active_table) or 0
        apply = partial(RecordReader.apply_raft_entry, state=state)
        while (key := f"table.log/{table_id}/{state.log_index + 1:016x}") in records:
            if records.read(key, apply) is None:
                break
        if state.log_index < (records.read(f"table.header/{table_id}", RecordReader.raft_header) or 0):
            self._report(f"the last changes to the configuration of the table {state.config.basic.name} are lost")
        return state


class _Records:
    """The records of a metadata file by key. Raises Damaged or UnsupportedFormat."""

    def __init__(self, file: BlockFile, report: Callable[[str], None]) -> None:
        self._report = report
        self._store = BlockStore(file)
        superblock = self._store.block(0)
        if not superblock.startswith(b"RDm") or not superblock[3:4].islower() or superblock[3] < FIRST_VERSION_LETTER:
            raise Damaged("its superblock is overwritten")
        self._version = superblock[3] - FIRST_VERSION_LETTER
        check_version(file.path, self._version)
        self._values: dict[str, tuple[bytes, int]] = {}
        causes: set[str] = set()
        for leaf in self._store.leaves(int.from_bytes(superblock[4:12], "little"), lambda *gap: causes.add(gap[2])):
            self._values.update((key.decode("ascii", "replace"), (leaf.data, at)) for key, at in leaf.values.items())
            if not leaf.is_intact:
                causes.add("a leaf is partly overwritten")
        for cause in sorted(causes):
            report(f"{cause}, so records are lost")

    def __contains__(self, key: str) -> bool:
        return key in self._values

    def suffixes(self, prefix: str) -> list[str]:
        return [key.removeprefix(prefix) for key in self._values if key.startswith(prefix)]

    def read[T](self, key: str, parse: Callable[[RecordReader], T]) -> T | None:
        """Reports a record that is missing or damaged, and returns None."""
        try:
            if key not in self._values:
                raise Damaged("it is missing")
            return RecordReader(self._store.blob(*self._values[key]), self._version).whole(parse)
        except UnfitArchive as error:
            self._report(f"the record {key} is lost: {clause(error)}")
            return None
