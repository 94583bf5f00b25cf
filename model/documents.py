"""Typed system documents: the records that the catalog stores besides databases and tables, such as users and jobs.

Members of different versions share the documents during a rolling upgrade. A write therefore keeps the fields that this
version does not know, and every field that a released version did not store needs a default.
"""

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any

import msgspec

from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import DeleteSystem, PutSystem

if TYPE_CHECKING:  # type checkers validate the keyword arguments only of this one
    from dataclasses import replace as replace
else:
    from msgspec.structs import replace as replace

Row = dict[str, Any]
Number = int | float
"""A ReQL number. Unlike `float`, it decodes without converting integers."""


class Document(msgspec.Struct, frozen=True, kw_only=True):
    """Base class of system documents and of the objects nested in them."""


def to_datum(value: object) -> Any:
    """Converts a value that contains structs to the form in which the log stores it."""
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value))


class Collection[DocumentT: Document]:
    """A named set of system documents of one type. `upgrade` converts the form that an earlier release stored."""

    def __init__(
        self, name: str, document_type: type[DocumentT], upgrade: Callable[[Row], Row] = lambda row: row
    ) -> None:
        self.upgrade = upgrade
        self.name = name
        self._type = document_type
        self._cache: dict[str, tuple[Row, DocumentT]] = {}  # valid while the catalog has the identical stored object

    def get(self, catalog: Catalog, key: str) -> DocumentT | None:
        stored = catalog.documents(self.name).get(key)
        if stored is None:
            self._cache.pop(key, None)
            return None
        document = self._cached(key, stored)
        if len(self._cache) > 2 * len(catalog.documents(self.name)):  # most of it is for deleted documents
            self._cache = {}
        self._cache[key] = stored, document
        return document

    def all(self, catalog: Catalog) -> Mapping[str, DocumentT]:
        cache = {key: (stored, self._cached(key, stored)) for key, stored in catalog.documents(self.name).items()}
        self._cache = cache
        return {key: document for key, (_, document) in cache.items()}

    def row(self, catalog: Catalog, key: str, document: DocumentT) -> Row:
        """Returns the stored document with the changes that turn it into `document`."""
        stored, new = catalog.documents(self.name).get(key), to_datum(document)
        row: Row = new if stored is None else _merge(stored, to_datum(self._cached(key, stored)), new)
        return row

    def with_defaults(self, stored: Row) -> Row:
        """Returns a stored document with the fields that the release which wrote it did not have."""
        return stored if stored.keys() >= self._defaults.keys() else self._defaults | stored

    @cached_property
    def _defaults(self) -> Row:
        fields = (one for one in msgspec.structs.fields(self._type) if not one.required)
        values = {
            one.name: one.default_factory() if one.default is msgspec.NODEFAULT else one.default for one in fields
        }
        return dict(to_datum({name: value for name, value in values.items() if value is not msgspec.UNSET}))

    def put(self, catalog: Catalog, key: str, document: DocumentT) -> Effect:
        """Returns the effect that stores a document. The caller must hold the catalog lock."""
        return put_effect(self.name, key, self.row(catalog, key, document))

    def delete(self, key: str) -> Effect:
        return delete_effect(self.name, key)

    def changes(self, catalog: Catalog, documents: Mapping[str, DocumentT]) -> list[Effect]:
        """Returns the effects that leave the collection with exactly `documents`."""
        present = self.all(catalog)
        changed = [self.put(catalog, key, new) for key, new in documents.items() if present.get(key) != new]
        return [*changed, *map(self.delete, sorted(present.keys() - documents.keys()))]

    def decode(self, stored: Row) -> DocumentT:
        """Converts the stored form of a document, as an effect carries it."""
        return msgspec.convert(self.upgrade(stored), self._type, builtin_types=(bytes,))

    def _cached(self, key: str, stored: Row) -> DocumentT:
        cached = self._cache.get(key)
        if cached is not None and cached[0] is stored:
            return cached[1]
        return self.decode(stored)


def _merge(stored: Any, old: Any, new: Any) -> Any:
    """Applies the difference between `old` and `new` to `stored`, of which `old` is this version's view."""
    if isinstance(stored, dict) and isinstance(old, dict) and isinstance(new, dict):
        merged = {name: value for name, value in stored.items() if name in new or name not in old}
        for name, value in new.items():
            if name in stored:
                merged[name] = _merge(stored[name], old.get(name), value)
            elif name not in old or old[name] != value:
                merged[name] = value
        return merged
    if isinstance(stored, list) and isinstance(old, list) and isinstance(new, list) and stored != old:
        if len(old) == len(new):
            return list(map(_merge, stored, old, new, strict=True))
        return [stored[old.index(item)] if item in old else item for item in new]
    return new


def is_job(stored: Row) -> bool:
    """Whether a system document is a job (`server/jobs/queue`), of whichever kind."""
    return stored.keys() >= {"id", "name", "state", "requested", "requested_by"}


def put_effect(collection: str, key: str, document: Row) -> Effect:
    return PutSystem(collection, key, document)


def delete_effect(collection: str, key: str) -> Effect:
    return DeleteSystem(collection, key)
