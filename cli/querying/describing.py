r"""The queries behind the shell's `\l`, `\dt` and `\d`, and behind its completion of field names."""

from collections import Counter, defaultdict
from typing import Final

from rethinkdb import r
from rethinkdb.ast import RqlQuery
from rethinkdb.errors import ReqlPermissionError

from rewinddb.cli.querying.query_session import QuerySession
from rewinddb.model.documents import Row
from rewinddb.model.selection import SYSTEM_DATABASE

SAMPLE_ROWS: Final = 100


def field_names(table: RqlQuery) -> RqlQuery:
    return table.limit(SAMPLE_ROWS).concat_map(lambda row: row.keys()).distinct()


def list_databases(session: QuerySession) -> list[Row]:
    return list(r.db_list().map(lambda db: {"name": db, "tables": r.db(db).table_list().count()}).run(session))


def other_databases_hint(session: QuerySession) -> str:
    """Leads from an empty database to the one with the most tables. Returns "" if all are empty."""
    used = [one for one in list_databases(session) if one["tables"] and one["name"] != SYSTEM_DATABASE]
    if not used:
        return ""
    largest = max(used, key=lambda one: one["tables"])["name"]
    return f"The database {session.db} has no tables. Try `\\use {largest}`, or list the databases with `\\l`."


def list_tables(session: QuerySession, db: str) -> list[Row]:
    """Returns each table with its exact number of rows, or with None if the user may not read it."""

    def count(name: str) -> int | None:
        try:
            return int(r.db(db).table(name).count().run(session))
        except ReqlPermissionError:
            return None

    return [{"name": name, "rows": count(name)} for name in sorted(r.db(db).table_list().run(session))]


def describe_table(session: QuerySession, name: str) -> list[Row]:
    """Returns the primary key and the indexes of TABLE or DB.TABLE, and the fields of its first rows."""
    db, _, name = name.rpartition(".")
    table = r.db(db or session.db).table(name)
    info = table.info().run(session)
    parts = [("primary key", info["primary_key"], "")]
    for index in table.index_status().run(session) if info["indexes"] else ():
        traits = [trait for trait in ("unique", "multi", "geo") if index.get(trait)]
        parts.append(("index", index["index"], ", ".join([*traits, "ready" if index["ready"] else "building"])))
    typed = table.limit(SAMPLE_ROWS).map(lambda row: row.keys().map(lambda key: [key, row[key].type_of()]))
    sample = list(typed.run(session))
    types: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for row in sample:
        for field, kind in row:
            types[field][kind.removeprefix("PTYPE<").removesuffix(">").lower()] += 1
    for field, kinds in sorted(types.items()):
        summary = f"{' or '.join(sorted(kinds))}, in {kinds.total()} of {len(sample)} sampled rows"
        parts.append(("field", field, summary))
    return [{"kind": kind, "name": name, "summary": summary} for kind, name, summary in parts]
