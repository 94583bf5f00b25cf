"""Parses the options that select and rename tables: `--table` and `--as`.

Names are validated here, so that no other code has to handle dots, slashes or system tables.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from msgspec import Struct

from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.text.suggestions import did_you_mean

NAME = re.compile(r"[A-Za-z0-9_-]+")
DELETED_DATABASE = "__deleted_database__"  # where RethinkDB lists the tables that outlived their database
SYSTEM_DATABASE = "rethinkdb"


class TableName(NamedTuple):
    """A table, or a whole database if `table` is None."""

    database: str
    table: str | None = None

    def __str__(self) -> str:
        return self.database if self.table is None else f"{self.database}.{self.table}"


def parse_name(text: str) -> TableName:
    """Parses `DB` or `DB.TABLE`. Raises BadSetting if it is malformed or names the system database."""
    database, dot, table = text.partition(".")
    if not NAME.fullmatch(database) or (dot and not NAME.fullmatch(table)):
        raise BadSetting(f"Invalid db or db.table name: {text}")
    if database == SYSTEM_DATABASE:
        raise BadSetting(f"The `{SYSTEM_DATABASE}` database is special and cannot be used here")
    return TableName(database, table if dot else None)


class Selection(Struct, frozen=True):
    """The selected databases and tables; everything if `names` is empty."""

    names: tuple[TableName, ...] = ()

    @classmethod
    def parse(cls, texts: Iterable[str]) -> Selection:
        return cls(tuple(parse_name(text) for text in texts))

    @property
    def is_everything(self) -> bool:
        return not self.names

    def holds(self, database: str, table: str) -> bool:
        return not self.names or any(name in self.names for name in ((database, table), (database, None)))

    def choose(self, present: Sequence[TableName], databases: Iterable[str]) -> list[TableName]:
        """Returns the selected tables among `present`, sorted. Raises ToolFailed if a selected name is missing."""
        known = set(databases)
        for name in self.names:
            namesakes = (f"Did you mean `{one}`?" for one in present if one.table == (name.table or name.database))
            if name.database not in known:
                hint = did_you_mean(name.database, known) or next(namesakes, "")
                raise ToolFailed(f"Database '{name.database}' not found.", hint)
            if name.table is not None and name not in present:
                hint = next(namesakes, "") or did_you_mean(str(name), map(str, present))
                raise ToolFailed(f"Table not found: '{name}'.", hint)
        return sorted(name for name in present if self.holds(name.database, name.table or ""))


class Renames(Struct, frozen=True):
    """The renames of `--as FROM=TO`, for databases and for tables. A table may move to another database.

    Attributes:
        pending: the NAME of `--as NAME`, until `resolve` has found what it renames.
    """

    databases: dict[str, str]
    tables: dict[TableName, TableName]
    pending: TableName | None = None

    @classmethod
    def parse(cls, texts: Iterable[str], selection: Selection | None = None) -> Renames:
        """Parses `old=new` and `db.old=db.new`, or one new name for the only table or database of `selection`.

        Raises BadSetting if a text is malformed, or if a name is renamed twice.
        """
        texts = list(texts)
        if len(texts) == 1 and "=" not in texts[0]:
            new, selected = parse_name(texts[0]), set(selection.names if selection else ())
            return cls._of_only(selected, new) if selected else cls({}, {}, new)
        databases: dict[str, str] = {}
        tables: dict[TableName, TableName] = {}
        for text in texts:
            old_text, equals, new_text = text.partition("=")
            if not equals:
                raise BadSetting(f"A repeated --as takes FROM=TO, not {text}")
            old, new = parse_name(old_text), parse_name(new_text)
            if (old.table is None) != (new.table is None):
                raise BadSetting(f"--as takes a database for a database or a table for a table, not {text}")
            if old.database in databases if old.table is None else old in tables:
                raise BadSetting(f"--as renames {old} twice")
            if old.table is None:
                databases[old.database] = new.database
            else:
                tables[old] = new
        return cls(databases, tables)

    @classmethod
    def _of_only(cls, candidates: Collection[TableName], new: TableName) -> Renames:
        """A table stays in its database unless `new` names another."""
        if len(candidates) != 1:
            raise BadSetting(
                f"--as {new} does not say which table or database gets that name.",
                "Select one with --table, or write --as FROM=TO.",
            )
        [old] = candidates
        is_bare = old.table is not None and new.table is None
        return cls.parse([f"{old}={TableName(old.database, new.database) if is_bare else new}"])

    def resolve(self, restored: Collection[TableName]) -> Renames:
        """Applies `pending` to the only table of `restored`, or else to its only database. Raises BadSetting."""
        if self.pending is None:
            return self
        if len(restored) == 1 or self.pending.table is not None:
            return self._of_only(restored, self.pending)
        return self._of_only({TableName(name.database) for name in restored}, self.pending)

    def as_texts(self) -> dict[str, str]:
        return self.databases | {str(old): str(new) for old, new in self.tables.items()}

    def database(self, name: str) -> str:
        return self.databases.get(name, name)

    def table(self, name: TableName) -> TableName:
        if name in self.tables:
            return self.tables[name]
        return TableName(self.database(name.database), name.table)

    def check_all_match(self, names: Collection[TableName]) -> None:
        """Raises BadSetting if a rename matches none of the tables.

        After a typo in FROM, a table would be restored under its own name and might overwrite the live one.
        """
        databases = {name.database for name in names}
        unknown = [TableName(old) for old in self.databases if old not in databases]
        unknown += [old for old in self.tables if old not in names]
        if unknown:
            raise BadSetting(f"{unknown[0]} is renamed, but is not among the tables to be restored.")

    def check_distinct(self, names: Iterable[TableName]) -> None:
        """Raises BadSetting if two tables would get the same name."""
        taken: dict[TableName, TableName] = {}
        for name in names:
            new = self.table(name)
            if new in taken:
                raise BadSetting(f"{taken[new]} and {name} would both become {new}")
            taken[new] = name
