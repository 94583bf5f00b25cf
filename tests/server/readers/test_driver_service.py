"""Effects of catalog changes on a process's connections and changefeeds."""

import json
from types import SimpleNamespace

import pytest
from rethinkdb import r
from twisted.internet.task import Clock

from rewinddb.conf.settings import Settings
from rewinddb.model.effect import Kind
from rewinddb.model.errors import ReqlError
from rewinddb.model.users import USERS
from rewinddb.proxy.clients import NO_PEER_PROCESSES
from rewinddb.proxy.connection import Connection, HandoffState
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.server.host.memory import ProcessMemory
from rewinddb.server.readers.driver_service import DriverService
from rewinddb.server.system_tables.server_info import SERVERS
from tests.reql.conftest import SmallWorld
from tests.user_documents import user_effect

T = r.db("test").table("t")


class Served(SmallWorld):
    """A small world with a table, a user `ann`, and drivers."""

    def __init__(self):
        super().__init__()
        watched, clock, catalog = self.machine.watched, Clock(), self.machine.catalog
        self.feeds = FeedHub(watched.add, watched.discard, lambda wake: wake())
        self.service = DriverService(
            Settings(),
            server_info=lambda: self.system.server_info,
            login_secret="aa",
            evaluator=self.evaluator,
            feeds=self.feeds,
            fibers=FiberPool(clock, clock.seconds),
            timers=clock,
            catalog=catalog,
            latest_catalog=lambda: catalog,
            others=NO_PEER_PROCESSES,
            memory=ProcessMemory(1 << 30),
        )
        self.machine.on_changes = self.feeds.on_changes
        self.machine.on_catalog = self.service.catalog_changed
        self.make_table("t", [{"id": 1}])
        for user in ("admin", "ann"):
            self.apply(user_effect(user))

    def connect(self, user):
        """The open connection of a driver."""
        wire = SimpleNamespace(is_closed=False, write=lambda data: None, get_write_buffer_size=lambda: 0)
        wire.close = wire.abort = lambda: setattr(wire, "is_closed", True)
        Connection(self.service.clients, HandoffState(user, False)).connected(
            wire, ("10.0.0.7", 4711), lambda: "10.0.0.1"
        )
        return wire

    def reported_name(self):
        """The name in the SERVER_INFO response."""
        return json.loads(self.service.clients.server_info)["name"]


@pytest.fixture
def served():
    return Served()


def test_server_info_follows_renames(served):
    assert served.reported_name() == "small"
    served.apply((Kind.PUT_SYSTEM, SERVERS.name, served.server_uuid, {"name": "renamed"}))
    assert served.reported_name() == "renamed"
    served.apply((Kind.DELETE_SYSTEM, SERVERS.name, served.server_uuid))
    assert served.reported_name() == "small"


def test_deleting_a_user_closes_its_connections(served):
    ann, admin = served.connect("ann"), served.connect("admin")
    served.apply((Kind.DELETE_SYSTEM, "another collection", "ann"))
    assert not ann.is_closed
    served.apply((Kind.DELETE_SYSTEM, USERS.name, "ann"))
    assert ann.is_closed
    assert not admin.is_closed


def test_dropping_a_table_ends_its_feeds(served):
    cursor = served.start(T.changes()).cursor
    served.apply((Kind.DROP_TABLE, served.data.catalog.databases["test"].tables["t"].table_id))
    with pytest.raises(ReqlError) as caught:
        cursor.first_batch()
    assert caught.value.message == "Changefeed aborted (unavailable)."


def test_revoking_read_permission_ends_feeds(served):
    served.run(r.grant("ann", {"read": True}))
    served.user = "ann"
    cursor = served.start(T.changes()).cursor
    served.apply(user_effect("ann"))
    with pytest.raises(ReqlError, match="permission"):
        cursor.first_batch()


def test_state_replacement_rechecks_names_users_and_permissions(served):
    served.run(r.grant("ann", {"read": True}))
    served.user = "ann"
    cursor = served.start(T.changes()).cursor
    ann, admin = served.connect("ann"), served.connect("admin")
    served.machine.on_catalog = None  # replacing the state reports no individual effects
    served.apply(
        (Kind.PUT_SYSTEM, SERVERS.name, served.server_uuid, {"name": "renamed"}),
        (Kind.DELETE_SYSTEM, USERS.name, "ann"),
    )
    assert not ann.is_closed
    served.service.state_replaced()
    assert served.reported_name() == "renamed"
    assert ann.is_closed
    assert not admin.is_closed
    with pytest.raises(ReqlError, match="permission"):
        cursor.first_batch()
