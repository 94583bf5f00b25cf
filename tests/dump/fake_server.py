"""An in-process server for the dump commands. It needs no network, and tests can observe or fail each query.

`command` also checks that a command leaves no connection open and no thread running, however it ends.

    server = filled()
    server.before = fail_query(3, ReqlOpFailedError("No."))
    assert "No." in server.command(commands.dump, "-f", tmp_path / "all.tar", code=1).stderr
"""

import queue
import tarfile
import threading
from collections import deque
from copy import replace
from dataclasses import dataclass
from io import BytesIO
from itertools import count
from types import SimpleNamespace

import orjson
import pytest
from click.testing import CliRunner
from rethinkdb import errors
from rethinkdb.ast import ReQLEncoder

from rewinddb.dump import dump, exports, imports, index_rebuild, loader, restore_archive, schema, source
from rewinddb.dump.driver_client import ConnectionParams, r
from rewinddb.model.errors import ReqlError
from rewinddb.server.data.views import Views, views_table
from rewinddb.server.system_tables import SystemTables
from tests.reql.conftest import SmallWorld

SYSTEM = r.db("rethinkdb")
ORDERS = r.db("shop").table("orders")
LINES = r.db("logs").table("lines")
ROWS = [{"id": at, "city": ["Oslo", "Rome"][at % 2]} for at in range(5)]
BATCH_ROWS = 2


@dataclass
class RecordedQuery:
    """A query. kind: the driver's class of its outermost term, such as `Insert`."""

    kind: str
    term: list
    options: dict


class FakeCursor:
    """A driver cursor whose rows are JSON texts."""

    def __init__(self, rows, server):
        self.items = deque()
        self._rows = deque(map(orjson.dumps, rows))
        self._server = server

    def __next__(self):
        if not self._rows:
            raise StopIteration
        self._server.batches += 1
        self.items.extend(self._rows.popleft() for _ in range(min(BATCH_ROWS, len(self._rows))))
        return self.items.popleft()

    def close(self):
        self._rows.clear()


class FakeConnection:
    """A driver connection."""

    def __init__(self, server):
        self._server = server
        self._is_open = True

    def is_open(self):
        return self._is_open

    def close(self, noreply_wait=True):
        self._is_open = False

    def _start(self, query, json_encoder=ReQLEncoder, json_decoder=None, **options):
        options = {name: value for name, value in options.items() if not name.endswith("_format")}
        answer = self._server.answer(
            RecordedQuery(type(query).__name__, orjson.loads(json_encoder().encode(query)), options)
        )
        return answer if json_decoder is None else FakeCursor(answer, self._server)


class FastPollingQueue(queue.Queue):
    """A queue with short timeouts, so that threads notice a stop quickly."""

    def get(self, block=True, timeout=None):
        return super().get(block, timeout and 0.005)

    def put(self, item, block=True, timeout=None):
        super().put(item, block, timeout and 0.005)


class FakeServer(SmallWorld):
    """`before(query)` may raise or change data; `after(query, result)` returns what the client receives.

    On the commands' clock each query takes one second, and sleeps are only recorded.
    """

    def __init__(self, version="rethinkdb 2.4.4", has_views=True):
        super().__init__()
        self.views = Views(self.machine.store.view, self.now_s, self.now_s)
        self.system = SystemTables(replace(self.system.server_info, version=version))
        if has_views:
            self.system.add(views_table(self.views))
        self.before = lambda recorded: None
        self.after = lambda recorded, answer: answer
        self.connections, self.queries, self.pauses = [], [], []
        self.batches = 0
        self.target = SimpleNamespace(connect=self.connect)
        self._lock = threading.Lock()

    def data_at(self, env, view):
        return self.views.data(view)

    def connect(self):
        link = FakeConnection(self)
        self.connections.append(link)
        return link

    def answer(self, recorded):
        with self._lock:
            self.queries.append(recorded)
            self.before(recorded)
            try:
                return self.after(recorded, self.run(recorded.term, **recorded.options))
            except ReqlError as error:
                raise getattr(errors, type(error).__name__, errors.ReqlRuntimeError)(error.message) from error

    def kinds(self):
        return [recorded.kind for recorded in self.queries]

    def command(self, subcommand, *arguments, code=0, standard_input=None):
        """Runs a command and returns click's result. `code` is the expected exit code, or None for any."""
        self.connections, self.queries, self.pauses = [], [], []
        threads = set(threading.enumerate())
        clock = SimpleNamespace(monotonic=lambda: 100.0 + len(self.queries), sleep=self.pauses.append, time=self.now_s)
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(ConnectionParams, "connect", lambda target: self.connect())
            for module in (dump, exports, imports, index_rebuild, restore_archive, schema):
                patched.setattr(module, "time", clock)
            for module in (loader, source):
                patched.setattr(module, "queue", SimpleNamespace(**{**vars(queue), "Queue": FastPollingQueue}))
            done = CliRunner().invoke(subcommand, list(map(str, arguments)), standard_input, catch_exceptions=False)
        assert code in (None, done.exit_code), done.output
        assert set(threading.enumerate()) <= threads
        assert not any(link.is_open() for link in self.connections)
        return done

    def json_output(self, subcommand, *arguments, **more):
        """Runs a command with --json and returns the document."""
        return orjson.loads(self.command(subcommand, *arguments, "--json", **more).stdout)

    def tables(self):
        """Returns everything that a dump must preserve of each table, by name."""
        found = {}
        for config in self.run(SYSTEM.table("table_config")):
            table = r.db(config["db"]).table(config["name"])
            found[f"{config['db']}.{config['name']}"] = {
                **{key: config[key] for key in ("primary_key", "durability", "write_acks", "indexes")},
                "hook": config["write_hook"] and config["write_hook"]["function"],
                "rows": self.run(table.order_by(index=config["primary_key"])),
            }
        return found

    def accounts(self):
        """Returns users, credentials and permissions. This server has no row for `admin`."""
        return [
            self.run(SYSTEM.table("users").order_by("id")),
            self.run(SYSTEM.table("user_credentials").order_by("id")),
            self.run(SYSTEM.table("permissions").without("id").order_by("user", "database", "table")),
        ]

    def is_untouched(self):
        """Whether it is still as empty as a new server."""
        return self.run(r.db_list()) == ["rethinkdb", "test"] and self.run(r.db("test").table_list()) == []


def populated_server(**options):
    """Three tables in two databases, an index, a write hook that changes rows, and a user."""
    server = FakeServer(**options)
    for query in (
        r.db_create("shop"),
        r.db_create("logs"),
        r.db("shop").table_create("orders"),
        r.db("shop").table_create("empty", primary_key="number", durability="soft"),
        r.db("shop").table("empty").config().update({"write_acks": "single"}),
        r.db("logs").table_create("lines"),
        ORDERS.insert(ROWS),
        LINES.insert([{"id": "a"}, {"id": "b"}]),
        ORDERS.index_create("city"),
        ORDERS.set_write_hook(lambda context, old, new: r.branch(new.eq(None), None, new.merge({"hooked": True}))),
        SYSTEM.table("users").insert({"id": "ann", "password": {"password": "secret", "iterations": 1}}),
        ORDERS.grant("ann", {"read": True}),
    ):
        server.run(query)
    return server


def fail_query(number, error, kind=None):
    """Returns a `before` hook that fails query `number`, counting from 0 and, if given, only queries of `kind`."""
    numbers = count()

    def before(recorded):
        if kind in (None, recorded.kind) and next(numbers) == number:
            raise error

    return before


def make_tar(members):
    """Builds an archive from contents by member name."""
    file = BytesIO()
    with tarfile.open(fileobj=file, mode="w") as tar:
        for name, content in members.items():
            info = tarfile.TarInfo(name)
            info.size = len(content)
            tar.addfile(info, BytesIO(content))
    return file.getvalue()


def read_tar(archive):
    """Returns the members' contents by name, in order, with `top` for the top-level directory."""
    with tarfile.open(fileobj=BytesIO(archive)) as tar:
        return {f"top/{member.name.partition('/')[2]}": tar.extractfile(member).read() for member in tar}
