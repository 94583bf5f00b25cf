"""Removes the keys and values of erased rows from the documents of restores and undos."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from msgspec import UNSET

from rewinddb.backup.service.erasure.related_tables import PastTable
from rewinddb.backup.service.restore.request import RESTORES
from rewinddb.backup.service.undo.request import UNDOS, FieldSample
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.effect import Effect
from rewinddb.model.erasure import KeyDigests
from rewinddb.model.errors import ReqlError
from rewinddb.model.keys import key_from_bytes, primary_key_bytes
from rewinddb.server.jobs.queue import ACTIVE

ERASED: Final = "(erased)"  # in place of a key


def scrub_jobs(catalog: Catalog, erasures: Iterable[tuple[Sequence[PastTable], KeyDigests]]) -> Iterator[Effect]:
    """Yields the effects that rewrite the jobs. One that has yet to run keeps the keys that select its rows."""
    named = [
        ({text for table in tables for _, name in table.names for text in (str(name), name.database)}, keys)
        for tables, keys in erasures
    ]

    def is_erased(key: Any, tables: Sequence[str]) -> bool:
        """`tables` has the names of the tables or databases that the key may belong to; none stands for all."""
        try:
            encoded = primary_key_bytes(key)
        except ReqlError:  # a restore fails on an invalid key, but keeps it
            return False
        return any((not tables or not names.isdisjoint(tables)) and encoded in keys for names, keys in named)

    def scrub_keys(listed: Sequence[Any], tables: Sequence[str]) -> list[Any]:
        return [ERASED if is_erased(key, tables) else key for key in listed]

    def shows_erased(sample: FieldSample) -> bool:
        """A conflict with a unique index also shows the key and the indexed value of the row that is in the way."""
        return any(key is not UNSET and is_erased(key, [sample.table]) for key in (sample.key, sample.holder))

    def scrub_samples(samples: Sequence[FieldSample]) -> list[FieldSample]:
        return [sample for sample in samples if not shows_erased(sample)]

    for undo in UNDOS.all(catalog).values():
        new = replace(undo, returned=scrub_samples(undo.returned), conflicts=scrub_samples(undo.conflicts))
        if undo.state not in ACTIVE:
            done = (
                None if undo.done is None or is_erased(key_from_bytes(bytes.fromhex(undo.done[1])), ()) else undo.done
            )
            new = replace(new, keys=scrub_keys(undo.keys, undo.tables), done=done)
        if new != undo:
            yield UNDOS.put(catalog, undo.id, new)
    for restore in RESTORES.all(catalog).values():
        if restore.keys and restore.state not in ACTIVE:
            scrubbed = replace(restore, keys=scrub_keys(restore.keys, restore.tables))
            if restore.not_there:
                scrubbed = replace(scrubbed, not_there=scrub_keys(restore.not_there, restore.tables))
            if scrubbed != restore:
                yield RESTORES.put(catalog, restore.id, scrubbed)
