"""The records of RethinkDB's metadata file and superblocks, as its versions 2.3 and 2.4 serialize them.

Fields follow each other without names, so the methods of `RecordReader` are the description of the format. They mirror
RethinkDB's `clustering/administration/` and `clustering/table_contract/contract_metadata.hpp`.
"""

from collections.abc import Callable
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from rewinddb.migration.directories.block_file import VERSION_2_3, VERSION_2_4
from rewinddb.migration.directories.findings import Damaged
from rewinddb.migration.directories.tree_keys import END
from rewinddb.model.rethinkdb.function_blob import INDEX_PREFIX, read_stored_hook, read_stored_index
from rewinddb.model.rethinkdb.serialization import SerialReader
from rewinddb.model.selection import NAME
from rewinddb.model.table_definition import MAX_SHARDS
from rewinddb.model.users import Scope, UserGrants

NO_BRANCH: Final = str(UUID(int=0))
MAX_REGIONS: Final = 4096  # eight times those of a table with the most shards
_HASH_SHARD_BITS: Final = 60
_SALTED_PASSWORD_BYTES: Final = 32
_SET_CONFIG, _NEW_CONTRACTS, _NEW_MEMBERS, _NEW_SERVER_NAMES = range(1, 5)

Stamp = tuple[int, str]
"""The time and the random ID of a value's last change. The greater one wins between servers."""


class Region(NamedTuple):
    """A range of hashes and a range of keys. The ends are exclusive."""

    first_hash: int
    end_hash: int
    left: bytes
    right: bytes

    def is_in_shard(self, shard: int) -> bool:
        return self.first_hash <= shard << _HASH_SHARD_BITS < self.end_hash


class Version(NamedTuple):
    """The state of a copy of a region. Each new primary replica begins a branch, and each write adds to the counter."""

    branch: str
    counter: int


class Contract(NamedTuple):
    """Who holds a region. `voters` has two sets while they change."""

    region: Region
    replicas: list[str]
    voters: list[list[str]]
    primary: str | None


class BasicConfig(NamedTuple):
    name: str
    database_id: str
    primary_key: str


class TableConfig(Struct, frozen=True):
    """`indexes` and `hook` are blobs of `model/rethinkdb/function_blob`."""

    basic: BasicConfig
    shards: int
    indexes: dict[str, bytes]
    hook: bytes | None
    settings: dict[str, str]
    server_names: dict[str, str]


class TableState(Struct):
    """The state of a table's own Raft group. In `branches`, later regions override earlier ones."""

    config: TableConfig
    contracts: dict[str, Contract]
    branches: dict[Region, str]
    server_names: dict[str, str]
    log_index: int
    epoch: int = 0

    @property
    def position(self) -> tuple[int, int]:
        """An emergency repair begins a new epoch."""
        return self.epoch, self.log_index

    @property
    def servers(self) -> set[str]:
        """The IDs of those that have a replica, or are to get one."""
        return {*self.config.server_names, *(server for one in self.contracts.values() for server in one.replicas)}


class RemoteTable(NamedTuple):
    """What a server knows of a table that only others hold. `position` is that of `TableState`."""

    basic: BasicConfig
    position: tuple[int, int]


class StoredUser(Struct, frozen=True):
    iterations: int
    salt: bytes
    salted_password: bytes
    has_password: bool
    grants: UserGrants

    def __repr__(self) -> str:
        return "StoredUser()"  # the salted password suffices to log in


class StoredIndex(NamedTuple):
    """An index in a table file. `superblock` is None until it is built."""

    blob: bytes
    superblock: int | None


class RecordReader(SerialReader):
    """Reads one record. Every method raises UnfitArchive."""

    def __init__(self, data: bytes, version: int = VERSION_2_4) -> None:
        super().__init__(data)
        self._version = version

    def whole[T](self, read: Callable[[RecordReader], T]) -> T:
        value = read(self)
        if self.remaining:
            raise Damaged("a record is too long")
        return value

    # ---- the metadata's records

    def server_config(self) -> tuple[str, list[str]]:
        """Returns the server's name and tags."""
        name, tags = self._name(), self._list(self._name)
        _cache_bytes, _version = self._optional(self._u64), self._u64()
        return name, tags

    def databases(self) -> dict[str, tuple[Stamp, str] | None]:
        """Returns the names by ID, with None for a dropped database."""
        return self._map(self.uuid, lambda: self._optional(lambda: self._stamped(self._name)))

    def users(self) -> dict[str, tuple[Stamp, StoredUser | None]]:
        return self._map(self.text, lambda: self._stamped(lambda: self._optional(self._user)))

    def active_table(self) -> int:
        """Returns the epoch."""
        epoch, _epoch_id, _member_id = self._u64(), self.uuid(), self.uuid()
        return epoch

    def inactive_table(self) -> RemoteTable:
        basic, epoch, _epoch_id, log_index = self._basic_config(), self._u64(), self.uuid(), self._u64()
        return RemoteTable(basic, (epoch, log_index))

    def raft_header(self) -> int:
        """Returns the commit index."""
        _raft_term, _vote, commit_index = self._u64(), self.uuid(), self._u64()
        return commit_index

    def raft_snapshot(self) -> TableState:
        config, contracts = self._config(), self._map(self.uuid, self._contract)
        self._skip_branch_history()
        branches = dict(self._region_map(self.uuid))
        _member_ids, server_names = self._map(self.uuid, self.uuid), self._server_names()
        self._skip_raft_members()
        log_index, _raft_term = self._u64(), self._u64()
        return _bounded(TableState(config, contracts, branches, server_names, log_index))

    def apply_raft_entry(self, state: TableState) -> TableState:
        _entry_type, _raft_term = self.read_bytes(1), self._u64()
        change = self._optional(lambda: self.byte(_SET_CONFIG, _NEW_SERVER_NAMES, "The kind of a change"))
        if change == _SET_CONFIG:
            state.config = self._config()
        elif change == _NEW_CONTRACTS:
            for removed in self._uuids():
                state.contracts.pop(removed, None)
            state.contracts |= self._map(self.uuid, self._contract)
            _removed_branches = self._uuids()
            self._skip_branch_history()
            for region, branch in self._map(self._region, self.uuid).items():
                state.branches.pop(region, None)
                state.branches[region] = branch
            _removed_names = self._uuids()
            state.server_names |= self._server_names()
        elif change == _NEW_MEMBERS:
            _removed, _added = self._uuids(), self._map(self.uuid, self.uuid)
        elif change == _NEW_SERVER_NAMES:
            state.server_names |= self._server_names() | self._server_names()
        self._optional(self._skip_raft_members)
        state.log_index += 1
        return _bounded(state)

    # ---- the records of a hash shard

    def versions(self) -> list[tuple[Region, Version]]:
        found: list[tuple[Region, Version]] = []
        while self.remaining:
            region = RecordReader(self.read_bytes(self.integer(4))).whole(RecordReader._region)
            found.append((region, RecordReader(self.read_bytes(self.integer(4))[-24:])._branch_version()))
        if not 0 < len(found) <= MAX_REGIONS:
            raise Damaged(f"a superblock has {len(found)} regions")
        return found

    def stored_indexes(self) -> dict[str, StoredIndex]:
        if not VERSION_2_3 <= self._version <= VERSION_2_4:
            raise Damaged("an index block has an unknown format")
        indexes = {}
        for _ in range(self.count()):
            name, is_dropped, superblock, definition = self.text(), self._flag(), self._u64(), self.string()
            is_built = self._key() == self._right_edge()  # the range that remains to be built is empty
            _is_dropped, _index_id = self._flag(), self.uuid()
            if not is_dropped:
                indexes[name] = StoredIndex(INDEX_PREFIX + definition, superblock if is_built else None)
        return indexes

    # ---- their parts

    def uuid(self) -> str:
        return str(UUID(bytes=self.read_bytes(16)))

    def _uuids(self) -> list[str]:
        return self._list(self.uuid)

    def _u64(self) -> int:
        return self.integer(8)

    def _flag(self) -> bool:
        return self.byte(0, 1, "A flag") == 1

    def _name(self) -> str:
        if not NAME.fullmatch(name := self.text()):
            raise Damaged("a name has invalid characters")
        return name

    def _key(self) -> bytes:
        return self.read_bytes(self.integer(1))

    def _right_edge(self) -> bytes:
        is_unbounded, key = self._flag(), self._key()
        return END if is_unbounded else key

    def _list[T](self, read: Callable[[], T]) -> list[T]:
        return [read() for _ in range(self.count())]

    def _map[K, T](self, read_key: Callable[[], K], read_value: Callable[[], T]) -> dict[K, T]:
        return dict(self._list(lambda: (read_key(), read_value())))

    def _optional[T](self, read: Callable[[], T]) -> T | None:
        return read() if self._flag() else None

    def _stamped[T](self, read: Callable[[], T]) -> tuple[Stamp, T]:
        value = read()
        return (self.integer(8, signed=True), self.uuid()), value

    def _branch_version(self) -> Version:
        return Version(self.uuid(), self._u64())

    def _region(self) -> Region:
        return Region(self._u64(), self._u64(), self._key(), self._right_edge())

    def _region_map[T](self, read: Callable[[], T]) -> list[tuple[Region, T]]:
        """A sequence of key ranges, each divided into hash ranges."""
        found, left = [], self._right_edge()
        for _ in range(self.count()):
            right, first_hash = self._right_edge(), self._u64()
            for end_hash, value in self._list(lambda: (self._u64(), read())):
                found.append((Region(first_hash, end_hash, left, right), value))
                first_hash = end_hash
            left = right
        _first_hash, _end_hash = self._u64(), self._u64()
        return found

    def _server_names(self) -> dict[str, str]:
        return self._map(self.uuid, lambda: (self._u64(), self._name())[1])

    def _basic_config(self) -> BasicConfig:
        return BasicConfig(self._name(), self.uuid(), self.text())

    def _config(self) -> TableConfig:
        basic = self._basic_config()
        shards = len(self._list(lambda: (self._uuids(), self._uuids(), self.uuid())))
        if not 1 <= shards <= MAX_SHARDS:
            raise Damaged(f"a table has {shards} shards")
        indexes = self._map(self.text, lambda: read_stored_index(self, self._version))
        hook = self._optional(lambda: read_stored_hook(self)) if self._version >= VERSION_2_4 else None
        settings = {
            "write_acks": "majority" if self._flag() else "single",
            "durability": "hard" if self.byte(1, 2, "The durability") == 2 else "soft",
        }
        _split_points = self._list(self._key)
        return TableConfig(basic, shards, indexes, hook, settings, self._server_names())

    def _contract(self) -> Contract:
        region, replicas, voters, next_voters = (
            self._region(),
            self._uuids(),
            self._uuids(),
            self._optional(self._uuids),
        )
        primary = self._optional(lambda: (self.uuid(), self._optional(self.uuid))[0])
        _is_after_repair = self._flag()
        return Contract(region, replicas, [voters] if next_voters is None else [voters, next_voters], primary)

    def _skip_branch_history(self) -> None:
        self._map(self.uuid, lambda: (self._u64(), self._region_map(self._branch_version)))

    def _skip_raft_members(self) -> None:
        _voters, _others = self._uuids(), self._uuids()
        self._optional(lambda: (self._uuids(), self._uuids()))

    def _user(self) -> StoredUser:
        iterations, salt, salted_password, is_empty = self.integer(4), self.string(), self.string(), self._flag()
        if not iterations or not salt or len(salted_password) != _SALTED_PASSWORD_BYTES:
            raise Damaged("a password is malformed")
        everywhere = self._scope()
        databases, tables = (self._map(self.uuid, self._scope) for _ in range(2))
        grants = UserGrants(
            global_scope=everywhere,
            databases={uuid: scope for uuid, scope in databases.items() if scope},
            tables={uuid: scope for uuid, scope in tables.items() if scope},
        )
        return StoredUser(iterations, salt, salted_password, not is_empty, grants)

    def _scope(self) -> Scope:
        def setting() -> int:
            return self.byte(0, 2, "A permission")  # denied, granted or unset

        settings = {"read": setting(), "write": setting(), "config": setting(), "connect": self._optional(setting)}
        return {name: value == 1 for name, value in settings.items() if value in (0, 1)}


def _bounded(state: TableState) -> TableState:
    if max(len(state.contracts), len(state.branches)) > MAX_REGIONS:
        raise Damaged("a table has too many regions")
    return state
