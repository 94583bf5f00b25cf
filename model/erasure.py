"""The erasure list: which row versions must never be returned again.

Invariant: an erasure hides the versions that its rows had before its own log entry, and no others. That entry deletes
the rows, so hiding changes no state from there on.

The list holds keyed hashes of primary keys. Their secret is stored with them, since a vault must be enough to apply it.
"""

from collections.abc import Iterable, Sequence
from hashlib import blake2b
from itertools import compress
from typing import Final

from msgspec import Struct

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document
from rewinddb.model.key_hashes import key_hashes

DIGEST_BYTES: Final = 16
SECRET_BYTES: Final = 16
HIDDEN_KEY: Final = b""  # no row has it; a hidden write is read as a delete of this key


class KeyDigests(Document, frozen=True, kw_only=True):
    """A set of primary keys, as keyed hashes. Both fields are in hex, because manifests hold the catalog as JSON.

    An erasure of dropped tables has no digests, and contains every key. Any other has at least one.
    """

    secret: str
    digests: frozenset[str]

    @classmethod
    def of(cls, secret: str, keys: Iterable[bytes]) -> KeyDigests:
        return cls(secret=secret, digests=frozenset(keyed_digest(secret, key) for key in keys))

    def __contains__(self, key: bytes) -> bool:
        return not self.digests or keyed_digest(self.secret, key) in self.digests


class ErasedTable(Document, frozen=True, kw_only=True):
    """What finds the writes to the erased rows of one table in the log.

    Attributes:
        key_hashes: the keys, hashed as in the log's key filters.
        is_cleared: the table existed, so it had none of these rows after the erasure's entry.
    """

    table_id: int
    key_hashes: tuple[int, ...]
    is_cleared: bool


class Erasure(Document, frozen=True, kw_only=True):
    """One item of the list.

    Attributes:
        name: the table as the user named it, for the audit log.
        cluster_id, log_index: the log entry that deleted the rows.
        tables: (ID, UUID) of each table that it applies to, including dropped ones.
        replaced: the UUIDs of older tables that restores replaced by the named one, which a branch may still have.
        primary_key: that of the named table. Empty if an earlier release erased.
        spared: (ID, UUID) of the related tables that it leaves alone, and that a branch must leave alone too.
        keeps_copies: whether it leaves alone the copies that were made in a branch.
        hashed: has the `tables` for which the keys were known. Releases up to 0.8.0 record none.
    """

    id: str
    name: str
    cluster_id: str
    log_index: int
    tables: tuple[tuple[int, str], ...]
    keys: KeyDigests
    replaced: tuple[str, ...] = ()
    primary_key: str = ""
    spared: tuple[tuple[int, str], ...] = ()
    keeps_copies: bool = False
    hashed: tuple[ErasedTable, ...] = ()

    def hashed_in(self, table_id: int) -> ErasedTable | None:
        return next((table for table in self.hashed if table.table_id == table_id), None)

    def hides_all_of(self, table_id: int) -> bool:
        """A branch inherits the erasure of a dropped table, but keeps its own table if that still exists there."""
        table = None if self.keys.digests else self.hashed_in(table_id)
        return table is not None and not table.is_cleared


ERASURE_LIST: Final = Collection("erasure_list", Erasure)  # its documents are never changed or deleted


class ErasedKeys(Struct, frozen=True):
    """The keys that some erasures cover in one table."""

    parts: tuple[KeyDigests, ...]

    def __contains__(self, key: bytes) -> bool:
        return any(key in digests for digests in self.parts)


def erasure_ids(catalog: Catalog) -> frozenset[str]:
    return frozenset(catalog.documents(ERASURE_LIST.name))


def keys_erased_since(known_ids: frozenset[str], catalog: Catalog, table_id: int) -> ErasedKeys | None:
    """Returns the keys of a table that the catalog's erasures cover, apart from those with these IDs, if any."""
    if len(known_ids) == len(catalog.documents(ERASURE_LIST.name)):
        return None
    erasures = (ERASURE_LIST.get(catalog, erasure_id) for erasure_id in catalog.derived(erasure_ids) - known_ids)
    parts = tuple(one.keys for one in erasures if one is not None and table_id in dict(one.tables))
    return ErasedKeys(parts) if parts else None


def keyed_digest(secret: str, key: bytes) -> str:
    return blake2b(key, digest_size=DIGEST_BYTES, key=secret.encode()).hexdigest()


class ErasureList:
    """Looks up rows in a number of erasures, with one hash per row and secret."""

    def __init__(self, erasures: Iterable[Erasure]) -> None:
        self._indexes: dict[int, dict[str, dict[str, int]]] = {}  # table ID -> secret -> digest -> log index
        self._last_indexes: dict[int, int] = {}  # by table ID
        self._whole_indexes: dict[int, int] = {}  # by table ID: the erasure that hides all its rows
        self._hashes: dict[int, set[int]] = {}  # by table ID, if all its erasures have recorded them
        self._by_table: dict[int, list[Erasure]] = {}
        unhashed: set[int] = set()
        self.erasures = sorted(erasures, key=lambda erasure: erasure.log_index)
        for erasure in self.erasures:
            for table_id, _ in erasure.tables:
                by_digest = self._indexes.setdefault(table_id, {}).setdefault(erasure.keys.secret, {})
                by_digest.update(dict.fromkeys(erasure.keys.digests, erasure.log_index))
                self._by_table.setdefault(table_id, []).append(erasure)
                self._last_indexes[table_id] = erasure.log_index
                if erasure.hides_all_of(table_id):
                    self._whole_indexes[table_id] = erasure.log_index
                if erasure.keys.digests and (hashed := erasure.hashed_in(table_id)) is not None:
                    self._hashes.setdefault(table_id, set()).update(hashed.key_hashes)
                else:
                    unhashed.add(table_id)
        self._hashes = {table_id: self._hashes[table_id] for table_id in self._hashes.keys() - unhashed}
        self.last_index = max(self._last_indexes.values(), default=0)

    def affects(self, table_id: int, log_index: int) -> bool:
        """Whether any row that a table had at `log_index` may be hidden."""
        return log_index < self._last_indexes.get(table_id, 0)

    def after(self, table_id: int, log_index: int) -> list[Erasure]:
        """Returns the erasures that may hide rows which a table had at `log_index`, oldest first."""
        return [one for one in self._by_table.get(table_id, ()) if log_index < one.log_index]

    def hides(self, table_id: int, key: bytes, log_index: int) -> bool:
        """Whether the version that a row had at `log_index` is hidden."""
        if self.affects(table_id, log_index):
            for secret, by_digest in self._indexes[table_id].items():
                if log_index < by_digest.get(keyed_digest(secret, key), 0):
                    return True
            return log_index < self._whole_indexes.get(table_id, 0)
        return False

    def hidden_among(self, table_id: int, keys: Sequence[bytes], log_index: int) -> list[int]:
        """Returns the positions of the keys that it `hides`. Nearly all others are ruled out by their `key_hash`."""
        if not self.affects(table_id, log_index):
            return []
        positions: Iterable[int] = range(len(keys))
        if (hashes := self._hashes.get(table_id)) is not None:
            positions = compress(positions, map(hashes.__contains__, key_hashes(table_id, keys)))
        return [at for at in positions if self.hides(table_id, keys[at], log_index)]
