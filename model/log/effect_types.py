"""The kinds of effects, as named types. `model/log/effect` encodes them.

An effect is a tuple of its kind and its fields, which is also how it is stored. A named effect is such a tuple with
attributes. Decoding yields plain tuples, so readers name the effects that they need:

    match named(effect):
        case DropTable(table_id): ...

    for put in PutSystem.among(effects): ...
"""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from operator import itemgetter
from typing import Annotated, Any, ClassVar, Final, Self, cast, dataclass_transform, get_args, get_origin

from rewinddb.model.errors import Corrupt

Effect = tuple[object, ...]
"""Any effect, named or not. Its items have no types, so that the type checker refuses their use by position."""

RawEffect = tuple[Any, ...]
"""An effect that is read by position: by the code of its format, or in a loop over every written row."""

DocumentKey = Annotated[str, int]  # a stored key may also be a number


class Kind(IntEnum):
    """The first item of an effect."""

    PUT_ROW = 1
    DELETE_ROW = 2
    PUT_ROWS = 3
    CREATE_DATABASE = 10
    DROP_DATABASE = 11
    RENAME_DATABASE = 12
    CREATE_TABLE = 20
    DROP_TABLE = 21
    ALTER_TABLE = 22
    SET_WRITE_HOOK = 23
    KEEP_TABLE = 24
    REVIVE_TABLE = 25
    RELEASE_TABLE = 26
    CREATE_INDEX = 30
    DROP_INDEX = 31
    RENAME_INDEX = 32
    PUT_SYSTEM = 40
    DELETE_SYSTEM = 41


EFFECT_TYPES: Final[dict[object, type[NamedEffect]]] = {}  # by kind


@dataclass_transform(frozen_default=True)
class NamedEffect(tuple[object, ...]):
    """The annotations of a subclass, after those of its bases, are its fields.

    Attributes:
        kinds: Those of the class and its subclasses.
        item_types: The classes that each stored field may have.
    """

    kind: ClassVar[Kind]
    kinds: ClassVar[frozenset[int]] = frozenset()
    item_types: ClassVar[tuple[tuple[type, ...], ...]] = ()

    def __init_subclass__(cls, kind: Kind | None = None) -> None:
        for name, annotation in cls.__annotations__.items():
            origin: object = get_origin(annotation)
            choices = [dict] if origin is dict else get_args(annotation) or [annotation]
            cls.item_types += (tuple(get_origin(choice) or choice for choice in choices),)
            setattr(cls, name, property(itemgetter(len(cls.item_types))))
            setattr(cls, "__match_args__", (*getattr(cls, "__match_args__", ()), name))  # noqa: B010
        cls.kinds = frozenset()
        if kind is not None:
            cls.kind, EFFECT_TYPES[int(kind)] = kind, cls
            for base in cls.__mro__:
                if issubclass(base, NamedEffect):
                    base.kinds |= {int(kind)}

    def __new__(cls, *values: Any) -> Self:
        assert len(values) >= len(cls.item_types)
        return super().__new__(cls, (int(cls.kind), *values))

    def __getnewargs__(self) -> tuple[Any, ...]:
        return self[1:]

    @property
    def values(self) -> tuple[Any, ...]:
        """Its fields, in order."""
        return self[1 : 1 + len(self.item_types)]

    @property
    def extra_items(self) -> tuple[object, ...]:
        return self[1 + len(self.item_types) :]

    @classmethod
    def includes(cls, effect: Effect) -> bool:
        return effect[0] in cls.kinds

    @classmethod
    def of(cls, effect: Effect) -> Self | None:
        """Names an effect if it is of this type."""
        return cast(Self, named(effect)) if effect[0] in cls.kinds else None

    @classmethod
    def among(cls, effects: Iterable[Effect]) -> Iterator[Self]:
        """Yields the effects of this type."""
        kinds = cls.kinds
        return cast("Iterator[Self]", (named(effect) for effect in effects if effect[0] in kinds))


def named(effect: Effect) -> NamedEffect:
    """Returns an effect as an instance of its type. Raises Corrupt."""
    try:
        return tuple.__new__(EFFECT_TYPES[effect[0]], effect)
    except KeyError:
        raise Corrupt(f"an effect has the unknown kind {effect[0]}", "Use a newer version of RewindDB.") from None


class TableEffect(NamedEffect):
    """Changes a table's rows or its definition."""

    table_id: int


class RowEffect(TableEffect):
    """Writes rows. `effect.row_changes` reads all kinds of these."""


class SingleRowEffect(RowEffect):
    """Writes one row. An origin mark may follow its fields (`model/log/origin`)."""

    key: bytes


class PutRow(SingleRowEffect, kind=Kind.PUT_ROW):
    row: bytes  # JSON


class DeleteRow(SingleRowEffect, kind=Kind.DELETE_ROW):
    pass


class PutRows(RowEffect, kind=Kind.PUT_ROWS):
    """Rows in the form of `model/log/packed_rows`. It is alone in its entry."""

    packed: bytes


class DatabaseEffect(NamedEffect):
    uuid: str


class CreateDatabase(DatabaseEffect, kind=Kind.CREATE_DATABASE):
    name: str


class DropDatabase(DatabaseEffect, kind=Kind.DROP_DATABASE):
    """Its tables are dropped by effects of their own, before it."""


class RenameDatabase(DatabaseEffect, kind=Kind.RENAME_DATABASE):
    name: str


class CreateTable(TableEffect, kind=Kind.CREATE_TABLE):
    uuid: str
    database: str  # its UUID
    name: str
    primary_key: str
    options: dict[str, Any]


class DropTable(TableEffect, kind=Kind.DROP_TABLE):
    pass


class KeepTable(DropTable, kind=Kind.KEEP_TABLE):
    """A drop that leaves the rows and index entries in storage; see `model/kept_tables`."""

    record: dict[str, Any]  # a `catalog.KeptTable`


class ReviveTable(CreateTable, kind=Kind.REVIVE_TABLE):
    """Creates a table that has the ID, the UUID, the rows and the indexes of a kept one."""


class ReleaseTable(TableEffect, kind=Kind.RELEASE_TABLE):
    """Deletes the rows and index entries of a kept table."""


class AlterTable(TableEffect, kind=Kind.ALTER_TABLE):
    changes: dict[str, Any]  # name, database, and any key of `Table.options`


class SetWriteHook(TableEffect, kind=Kind.SET_WRITE_HOOK):
    hook: dict[str, Any] | None


class IndexEffect(TableEffect):
    index_id: int


class CreateIndex(IndexEffect, kind=Kind.CREATE_INDEX):
    name: str
    definition: dict[str, Any]


class DropIndex(IndexEffect, kind=Kind.DROP_INDEX):
    pass


class RenameIndex(IndexEffect, kind=Kind.RENAME_INDEX):
    """An index of that name is dropped before, by its own effect."""

    name: str


class SystemEffect(NamedEffect):
    """Changes a system document, such as a user, a vault or a job."""

    collection: str
    key: DocumentKey


class PutSystem(SystemEffect, kind=Kind.PUT_SYSTEM):
    document: dict[str, Any]


class DeleteSystem(SystemEffect, kind=Kind.DELETE_SYSTEM):
    pass
