"""Effects of catalog changes on a process's connections and changefeeds."""

import json
import struct
from types import SimpleNamespace

import pytest
from rethinkdb import r
from twisted.internet.task import Clock

from rewinddb.conf.settings import Settings
from rewinddb.model.errors import ReqlError
from rewinddb.model.log.effect import Kind
from rewinddb.model.users import USERS, with_credential
from rewinddb.proxy.auth import make_credential
from rewinddb.proxy.clients import NO_PEER_PROCESSES
from rewinddb.proxy.connection import Connection, HandoffState
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.handshake import MAGIC_V0_4, MAGIC_V1_0, WIRE_JSON
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.server.host.memory import ProcessMemory
from rewinddb.server.readers.driver_service import DriverService
from rewinddb.server.system_tables.server_info import SERVERS
from tests.proxy.fake_transport import FakeTransport
from tests.reql.conftest import SmallWorld
from tests.user_documents import user_effect

T = r.db("test").table("t")


class Served(SmallWorld):
    """A small world with a table, a user `ann`, and drivers."""

    def __init__(self):
        super().__init__()
        watched, clock, catalog = self.machine.watched, Clock(), self.machine.catalog
        self.confirming, self.knows_leader = [], True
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
            confirmation=self,
            others=NO_PEER_PROCESSES,
            memory=ProcessMemory(1 << 30),
        )
        self.machine.on_changes = self.feeds.on_changes
        self.machine.on_catalog = self.service.catalog_changed
        self.make_table("t", [{"id": 1}])
        for user in ("admin", "ann"):
            self.apply(user_effect(user))

    def is_current(self):
        return False

    def has_known_leader(self):
        return self.knows_leader

    def confirm(self, done):
        self.confirming.append(done)

    def set_password(self, user, password):
        catalog = self.machine.catalog
        changed = with_credential(USERS.get(catalog, user), make_credential(password, 1).to_document())
        self.apply(USERS.put(catalog, user, changed))

    def begin_login(self, key):
        """A driver that has sent the password of `admin`."""
        wire = FakeTransport()
        connection = Connection(self.service.clients)
        connection.connected(wire, ("10.0.0.7", 4711))
        connection.data_received(struct.pack("<II", MAGIC_V0_4, len(key)) + key + struct.pack("<I", WIRE_JSON))
        return wire

    def connect(self, user, login=None):
        """The open connection of a driver."""
        login = login or self.service.clients.logins.create(user, is_confirmed=True)
        wire = SimpleNamespace(is_closed=False, write=lambda data: None, get_write_buffer_size=lambda: 0)
        wire.close = wire.abort = lambda: setattr(wire, "is_closed", True)
        Connection(self.service.clients, HandoffState(login, one_at_a_time=False)).connected(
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


def test_connection_outlives_a_password_but_not_its_user(served):
    ann = served.connect("ann")
    served.set_password("ann", "second")
    served.set_password("ann", "third")
    served.service.state_replaced()
    assert not ann.is_closed
    served.machine.on_catalog = None
    served.apply((Kind.DELETE_SYSTEM, USERS.name, "ann"), user_effect("ann"))
    served.service.state_replaced()
    assert ann.is_closed


def test_connection_of_a_user_recreated_during_its_handoff_is_closed(served):
    login = served.service.clients.logins.create("ann", is_confirmed=True)
    served.apply((Kind.DELETE_SYSTEM, USERS.name, "ann"), user_effect("ann"))
    assert served.connect("ann", login).is_closed


def test_login_waits_for_a_current_catalog(served):
    old, new = served.begin_login(b""), served.begin_login(b"new")
    assert old.written == new.written == b""
    served.set_password("admin", "new")
    for done in served.confirming:
        done(True)  # noqa: FBT003
    assert old.written.startswith(b"ERROR")
    assert new.written == b"SUCCESS\0"


@pytest.mark.parametrize("is_confirmed_later", [False, True])
def test_password_change_closes_only_unconfirmed_logins(served, is_confirmed_later):
    wire = served.begin_login(b"")
    served.confirming.pop()(False)  # noqa: FBT003
    assert wire.written == b"SUCCESS\0"
    served.service.clients.logins.tick()
    served.confirming.pop()(is_confirmed_later)
    served.set_password("admin", "new")
    assert wire.is_aborted != is_confirmed_later


def test_only_admin_logs_in_before_the_first_contact_with_a_leader(served):
    served.knows_leader = False
    admin, ann = served.begin_login(b""), FakeTransport()
    connection = Connection(served.service.clients)
    connection.connected(ann, ("10.0.0.7", 4711))
    first = {"protocol_version": 0, "authentication_method": "SCRAM-SHA-256", "authentication": "n,,n=ann,r=1"}
    connection.data_received(struct.pack("<I", MAGIC_V1_0) + json.dumps(first).encode() + b"\0")
    for done in served.confirming:
        done(False)  # noqa: FBT003
    assert admin.written == b"SUCCESS\0"
    assert json.loads(ann.written.split(b"\0")[1])["error_code"] == 20
