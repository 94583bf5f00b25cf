"""Indexes and write hooks on servers of older versions."""

import orjson
import pytest
from rethinkdb.ast import ReQLEncoder

from rewinddb.dump.driver_client import RAW_FORMATS, r
from rewinddb.dump.formats.archive_format import IndexInfo, TableInfo
from rewinddb.dump.schema import TableLoadPlan, restore_indexes, restore_write_rules
from rewinddb.dump.server_versions import has_write_hooks
from rewinddb.dump.stored_functions import is_same_index
from rewinddb.model.errors import ReqlError, ToolFailed
from rewinddb.model.selection import TableName
from tests.reql.conftest import SmallWorld

NAME = TableName("test", "users")
USERS = r.db("test").table("users")
OLD, NEW = (2, 3, 6), (2, 4, 4)


class WorldSession:
    """A session with an in-process server of a given version. Before 2.4 it rejects 2.4's stored functions."""

    def __init__(self, version):
        self.world = SmallWorld()
        self.world.make_table("users", [{"id": 1, "n": 2, "place": None}])
        self.version = version
        self.made = 0

    def run(self, what, query, json_encoder=ReQLEncoder, **options):
        text = json_encoder().encode(query)
        is_index = "create index" in what
        self.made += is_index
        if is_index and self.version < (2, 4) and '"BINARY"' in text:
            raise ToolFailed("Binary blob passed to index create could not be interpreted")
        try:
            return self.world.run(orjson.loads(text), **options)
        except ReqlError as error:
            raise ToolFailed(error.message) from error


def functions(session):
    status = session.run("list indexes", USERS.index_status(), **RAW_FORMATS)
    return {index["index"]: index["function"] for index in status}


@pytest.fixture
def info():
    """The indexes and the hook of a table, as a current server returns them."""
    session = WorldSession(NEW)
    session.run("", USERS.index_create("n"))
    session.run("", USERS.index_create("parts", lambda row: [row["n"], {"a": "ü"}], multi=True))
    session.run("", USERS.index_create("place", geo=True))
    session.run("", USERS.set_write_hook(lambda context, old, new: new))
    hook = session.run("", USERS.get_write_hook(), **RAW_FORMATS)
    indexes = tuple(IndexInfo(name, function) for name, function in functions(session).items())
    return TableInfo("id", indexes, hook["function"])


@pytest.mark.parametrize("version", [OLD, NEW])
def test_indexes_are_created_once_on_any_version(version, info):
    session, warnings = WorldSession(version), []
    for _ in range(2):
        assert restore_indexes(session, [TableLoadPlan(NAME, NAME, info)], version, warnings.append) == 3
    assert functions(session) == {index.name: index.function for index in info.indexes}
    assert (session.made, warnings) == (3, [])


def test_differing_index_is_recreated(info):
    session = WorldSession(OLD)
    session.run("", USERS.index_create("n", multi=True))
    restore_indexes(session, [TableLoadPlan(NAME, NAME, info)], OLD, pytest.fail)
    assert functions(session) == {index.name: index.function for index in info.indexes}


def test_hooks_are_skipped_where_unsupported(info):
    plans, warnings = [TableLoadPlan(NAME, NAME, info)], []
    assert restore_write_rules(WorldSession(NEW), plans, NEW, pytest.fail) == [NAME]
    session = WorldSession(OLD)
    assert restore_write_rules(session, plans, OLD, warnings.append) == []
    assert "2.4" in warnings[0]
    assert session.run("", USERS.get_write_hook()) is None


def test_hooks_need_version_2_4():
    assert [has_write_hooks(version) for version in ((2, 3, 7), (2, 4, 0), (3, 0, 0))] == [False, True, True]


def test_unknown_function_format_equals_only_itself(info):
    unknown = {"$reql_type$": "BINARY", "data": "bm9uc2Vuc2U="}
    functions = [unknown, *(index.function for index in info.indexes)]
    assert [[is_same_index(one, other) for other in functions] for one in functions] == [
        [one is other for other in functions] for one in functions
    ]
