"""Driver connections on a fake transport: back-pressure, limits, cancellation, draining and handoff."""

import json
import struct
from types import SimpleNamespace

import pytest
from twisted.internet import defer
from twisted.internet.task import Clock

from rewinddb.model.errors import LeadershipLost, ReqlOpFailedError, ReqlOpIndeterminateError, ReqlQueryLogicError
from rewinddb.model.users import Login
from rewinddb.proxy.auth import UserDirectory, make_credential, passwordless_admin
from rewinddb.proxy.clients import ClientLimits, Clients
from rewinddb.proxy.connection import Connection, HandoffState
from rewinddb.proxy.connection_scheduler import ITERATION_BUDGET_S
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.frames import answer_frame
from rewinddb.proxy.handshake import MAGIC_V0_3, MAGIC_V0_4, MAGIC_V1_0, WIRE_JSON
from rewinddb.proxy.query_log import QueryLog
from rewinddb.proxy.scan_throttle import LONG_READ_RESPONSES, PAUSE_S
from rewinddb.proxy.user_connections import no_limits
from rewinddb.reql.context.responses import DeferredResponse, Response
from tests.outcomes import NOT_WRITTEN, UNKNOWN
from tests.proxy.fake_transport import FakeTransport
from tests.user_documents import new_user

LOG_IN = struct.pack("<III", MAGIC_V0_4, 0, WIRE_JSON)
WAIT, CHANGES, RANGE, SYNC = 177, 152, 173, 138


class World:
    """Connections to one fake evaluator, without a reactor."""

    def __init__(self, evaluator, responses, limits_of=no_limits, **limits):
        self.reactor = Clock()
        self.seconds = 0.0
        self.evaluator = evaluator
        self.responses = responses
        self.users = {"admin": passwordless_admin()}
        login = UserDirectory(self.users.get, b"secret", self.clock)
        self.fibers = FiberPool(self.reactor, self.clock)
        self.clients = Clients(
            evaluator,
            login,
            self.fibers,
            self.reactor,
            "id",
            "name",
            ClientLimits(**limits),
            seconds=self.clock,
            limits_of=limits_of,
        )

    def clock(self):
        return self.seconds

    def spin(self):
        self.seconds += 0.003

    def connect(self, log_in=LOG_IN, reached="10.0.0.1", client="10.0.0.7"):
        connection = Connection(self.clients)
        wire = FakeTransport()
        connection.connected(wire, (client, 4711), lambda: reached)
        if log_in:
            connection.data_received(log_in)
            assert wire.written == b"SUCCESS\0"
            wire.written = b""
        return connection, wire

    def take_responses(self, wire):
        data, wire.written = wire.written, b""
        return self.responses(data)


@pytest.fixture
def world(evaluator, responses):
    return lambda **limits: World(evaluator, responses, **limits)


def test_query_is_answered_synchronously(world, frame):
    w = world()
    connection, wire = w.connect()
    calls = list(w.reactor.calls)
    connection.data_received(frame(3, b"[1,5]"))
    assert w.take_responses(wire) == [(3, {"t": 1, "r": [5]})]
    assert w.reactor.calls == calls


@pytest.mark.parametrize("way", ["inline", "promised inline", "fiber"])
def test_slow_query_is_logged_on_every_path(world, frame, caplog, way):
    w = world()
    w.clients.query_log, w.clients.slow_s = QueryLog(0.5), 0.5
    took = [0.4, 0.6]

    def work(body, _):
        w.seconds += took.pop(0)
        if way == "inline":
            return b"5"
        answer = Response("atom", [b"5"])
        return answer if way == "fiber" else DeferredResponse(answer, lambda done: done(None))

    setattr(w.evaluator, "start" if way == "fiber" else "try_inline", work)
    while took:
        connection, wire = w.connect()
        connection.data_received(frame(1, b'[1,[15,["t"]]]'))
        w.reactor.advance(1.0)
        assert w.take_responses(wire) == [(1, {"t": 1, "r": [5]})]
    (line,) = [record.getMessage() for record in caplog.records if record.name == "rewinddb.queries"]
    assert line == 'slow query, 0.600 s: r.table("t") (user "admin" from 10.0.0.7:4711)'


def test_queries_may_arrive_with_the_handshake(world, frame):
    w = world()
    connection, wire = w.connect(log_in=b"")
    connection.data_received(LOG_IN + frame(1, b"[1,5]") + frame(2, b"[1,6]"))
    assert wire.written.startswith(b"SUCCESS\0")
    assert [token for token, _ in w.responses(wire.written[8:])] == [1, 2]


def test_evaluator_gets_the_client_context(world, frame):
    w = world()
    connection, _ = w.connect()
    connection.data_received(frame(1, b"[1,5]") + frame(2, b'[1,5,{"noreply":true}]'))
    context, quiet = w.evaluator.contexts
    assert (context.user, context.address, context.connection_id) == ("admin", ("10.0.0.7", 4711), 1)
    assert context.fibers is w.fibers
    assert (context.noreply, quiet.noreply) == (False, True)
    assert (context.returns_empty_batches, quiet.connection_id) == (False, 1)


def test_v0_3_responses_are_sequential(world, frame):
    w = world()
    connection, wire = w.connect(struct.pack("<III", MAGIC_V0_3, 0, WIRE_JSON))
    connection.data_received(frame(1, [1, [WAIT, []]]) + frame(2, b"[1,6]"))
    assert w.take_responses(wire) == []
    assert not wire.is_reading
    w.evaluator.waiting[0].callback(b"5")
    assert [token for token, _ in w.take_responses(wire)] == [1, 2]
    assert wire.is_reading
    assert w.evaluator.contexts[0].returns_empty_batches


def test_blocked_writer_pauses_query_processing(world, frame):
    w = world()
    connection, wire = w.connect()
    connection.data_received(frame(1, [1, [WAIT, []]]))
    connection.pause_writing()
    assert not wire.is_reading
    connection.data_received(frame(2, b"[1,6]"))
    assert len(w.evaluator.contexts) == 1
    connection.resume_writing()
    assert wire.is_reading
    assert [token for token, _ in w.take_responses(wire)] == [2]


def test_client_that_never_reads_is_aborted(world, frame):
    w = world(write_abort_bytes=1000)
    connection, wire = w.connect()
    for token in range(3):
        connection.data_received(frame(token, [1, [WAIT, []]]))
    connection.pause_writing()
    wire.buffer_bytes = 900
    w.evaluator.waiting[0].callback(b"5")
    assert not wire.is_aborted
    wire.buffer_bytes = 1001
    w.evaluator.waiting[1].callback(b"5")
    assert wire.is_aborted
    connection.connection_lost(None)
    assert w.clients.connections == {}


def test_query_flood_yields_to_other_clients(world, frame):
    w = world()

    def start(body, context):
        w.seconds += 0.0005
        return Response("atom", [b"1"])

    w.evaluator.start = start
    connection, wire = w.connect()
    connection.data_received(b"".join(frame(token, b"[1,5]") for token in range(20)))
    assert 0 < len(w.take_responses(wire)) < 20
    assert not wire.is_reading
    while any(call.getTime() <= 0 for call in w.reactor.getDelayedCalls()):
        w.reactor.advance(0)
    assert wire.is_reading
    connection.data_received(frame(99, b"[1,5]"))
    assert w.take_responses(wire)[-1][0] == 99


def test_flood_from_many_connections_respects_the_iteration_budget(world, frame):
    w = world()

    def start(body, context):
        w.seconds += 0.0005
        return Response("atom", [b"1"])

    w.evaluator.start = start
    clients = [w.connect() for _ in range(10)]
    soon = []
    w.clients.scheduler._timers = type("Passes", (), {"callLater": lambda self, delay, call: soon.append(call)})()
    flood = b"".join(frame(token, b"[1,5]") for token in range(20))
    for connection, _ in clients:
        connection.data_received(flood)
    assert w.seconds <= 0.01
    passes = 0
    while soon:
        began, due = w.seconds, [soon.pop(0) for _ in range(len(soon))]
        for call in due:
            call()
        passes += 1
        assert w.seconds - began <= ITERATION_BUDGET_S + 0.002
    assert 15 < passes < 30
    for _, wire in clients:
        assert [token for token, _ in w.take_responses(wire)] == list(range(20))
        assert wire.is_reading


def overload_iteration(w, frame, count=12):
    """Sends more 0.5 ms queries in one reactor iteration than its budget allows."""

    def start(body, context):
        w.seconds += 0.0005
        return Response("atom", [json.dumps(json.loads(body)[1]).encode()])

    w.evaluator.start = start
    clients = [w.connect() for _ in range(count)]
    for number, (connection, _) in enumerate(clients):
        connection.data_received(frame(number, [1, number]))
    return clients


def test_queries_over_the_iteration_budget_are_queued(world, frame):
    w = world()
    clients = overload_iteration(w, frame)
    answered = [w.take_responses(wire) != [] for _, wire in clients]
    assert answered == [True] * 9 + [False] * 3  # 4 ms, plus the query that exceeds them
    w.reactor.advance(0)
    assert [w.take_responses(wire) for _, wire in clients[9:]] == [[(n, {"t": 1, "r": [n]})] for n in (9, 10, 11)]
    assert w.clients.queries_total == len(clients)


def test_inline_query_bypasses_the_queue(world, frame):
    w = world()
    clients = overload_iteration(w, frame)
    w.evaluator.try_inline = lambda body, context: b"7"
    connection, wire = w.connect()
    connection.data_received(frame(1, b"[1,5]"))
    assert w.take_responses(wire) == [(1, {"t": 1, "r": [7]})]
    assert w.take_responses(clients[-1][1]) == []


def test_new_query_waits_behind_queued_ones(world, frame):
    w = world()
    clients = overload_iteration(w, frame, count=20)
    first, wire = clients[0]
    w.take_responses(wire)
    [reset] = (call for call in w.reactor.calls if call.func.__name__ == "_reset_budget")
    reset.func()  # a new iteration begins, and the first client sends before the queue runs
    first.data_received(frame(77, b"[1,5]"))
    assert w.take_responses(wire) == []
    w.reactor.advance(0)
    assert w.take_responses(clients[9][1]) != []
    while w.clients.scheduler.has_queue:
        w.reactor.advance(0)
    assert w.take_responses(wire) == [(77, {"t": 1, "r": [5]})]


def test_queued_query_can_be_stopped_or_abandoned(world, frame):
    w = world()
    clients = overload_iteration(w, frame)
    (ninth, wire), (tenth, _), (last, last_wire) = clients[9:]
    ninth.data_received(frame(9, b"[3]"))
    tenth.connection_lost(None)
    last.data_received(frame(50, b"[1,5]"))
    w.reactor.advance(0)
    assert [token for token, _ in w.take_responses(wire)] == [9, 9]  # the response, and an error for the late STOP
    assert [token for token, _ in w.take_responses(last_wire)] == [11, 50]
    assert w.clients.queries_total == len(clients)


def test_greeting_and_challenge_are_sent_in_one_write(world):
    w = world()
    connection, wire = w.connect(log_in=b"")
    hello = b'{"protocol_version":0,"authentication_method":"SCRAM-SHA-256","authentication":"n,,n=admin,r=nonce"}\0'
    connection.data_received(struct.pack("<I", MAGIC_V1_0) + hello)
    assert wire.writes == 1
    greeting, challenge, nothing = wire.written.split(b"\0")
    assert json.loads(greeting)["success"]
    assert json.loads(challenge)["authentication"].startswith("r=nonce")
    assert nothing == b""


def test_handshake_timeout(world):
    w = world(handshake_timeout_s=5)
    _, wire = w.connect(log_in=b"")
    _, quick = w.connect()
    w.reactor.advance(6)
    assert wire.is_aborted
    assert not quick.is_aborted
    assert w.clients.unauthenticated == 1


def test_throttled_login_pauses_reading(world):
    w = world()
    for _ in range(5):
        w.clients.login.record_attempt("10.0.0.7", "admin", success=False)
    held, wire = w.connect(log_in=b"")
    gone, _ = w.connect(log_in=b"")
    for connection in (held, gone):
        connection.data_received(LOG_IN)
    assert wire.written == b""
    assert not wire.is_reading
    gone.connection_lost(None)
    w.reactor.advance(1)
    assert wire.written == b"SUCCESS\0"
    assert wire.is_reading
    assert w.clients.unauthenticated == 0


def test_oldest_unauthenticated_connection_is_evicted(world):
    w = world(max_unauthenticated=3)
    wires = [w.connect(log_in=b"", client=client)[1] for client in ("10.0.0.8", "10.0.0.7", "10.0.0.7")]
    w.connect()
    assert not any(wire.is_aborted for wire in wires)
    w.seconds += w.clients.limits.handshake_timeout_s / 2
    w.connect()  # a client that logs in promptly is admitted
    assert [wire.is_aborted for wire in wires] == [False, True, False]
    assert w.clients.unauthenticated == 2
    w.connect(log_in=b"")
    w.connect(log_in=b"")
    assert [wire.is_aborted for wire in wires] == [False, True, True]


def test_logins_beyond_the_budget_wait_for_the_next_iteration(world):
    w = world()
    w.clients.login_scheduler.charge(1)
    (waiting, _), (leaving, _) = w.connect(log_in=b""), w.connect(log_in=b"")
    waiting.data_received(LOG_IN)
    leaving.data_received(LOG_IN)
    assert w.clients.unauthenticated == 2
    leaving.connection_lost(None)
    w.reactor.advance(0)
    assert (waiting.user, leaving.session, w.clients.unauthenticated) == ("admin", None, 0)


def test_many_fibers_retry_at_a_bounded_rate(world, monkeypatch):
    monkeypatch.setattr("rewinddb.proxy.fibers.MAX_RETRIES_PER_S", 2)
    w, slept = world(), []
    for count in (4, 1):
        for _ in range(count):
            w.fibers.run(lambda _: slept.append(w.fibers.sleep_before_retry(1)), SimpleNamespace(), lambda *_: None)
        w.reactor.advance(2)
    assert slept == [1, 1, 1.5, 2, 1]


def test_one_user_cannot_take_all_connections(world):
    w = world(max_connections=100)
    w.users |= {user: make_credential("x", 1) for user in ("greedy", "other")}

    def log_in(user):
        refusal = w.clients.users.refusal(user)
        if refusal is None:
            Connection(w.clients, HandoffState(Login(user), one_at_a_time=False)).connected(
                FakeTransport(), ("10.0.0.7", 4711)
            )
        return refusal

    while (refusal := log_in("greedy")) is None:
        assert len(w.clients.connections) < 100
    assert "`greedy`" in refusal and "`limits.connections`" in refusal
    assert 85 <= w.clients.users.counts["greedy"] <= 90
    assert log_in("other") is None
    while log_in("other") is None:
        pass
    assert log_in("admin") is None
    assert log_in("admin") is None
    assert log_in("greedy") is not None


def test_per_user_connection_limit(world):
    limits = {"bob": new_user(max_connections=1)}
    w = world(limits_of=limits.get)
    connection = Connection(w.clients, HandoffState(Login("bob"), one_at_a_time=False))
    connection.connected(FakeTransport(), ("10.0.0.7", 4711))
    assert "max_connections" in w.clients.users.refusal("bob")
    assert w.clients.users.refusal("admin") is None
    connection.connection_lost(None)
    assert w.clients.users.refusal("bob") is None


def test_refused_user_gets_an_error(world):
    w = world(limits_of=lambda user: new_user(max_connections=0))
    _, wire = w.connect(log_in=b"")
    connection, wire = w.connect(log_in=b"")
    connection.data_received(LOG_IN)
    assert wire.written.startswith(b"ERROR: ") and b"max_connections" in wire.written
    assert wire.is_closed


def test_per_user_query_time_limit(world, frame):
    w = world(limits_of=lambda user: new_user(max_query_seconds=5))
    connection, wire = w.connect()
    connection.data_received(frame(1, [1, [CHANGES, []]]) + frame(2, [1, [RANGE, [1000]]]))
    connection.data_received(frame(1, b"[2]"))
    w.take_responses(wire)
    w.seconds = 4.0
    connection.data_received(frame(3, [1, [WAIT, []]]))
    w.seconds = 8.0
    w.clients.users.cancel_overdue_queries()
    assert w.take_responses(wire) == []
    w.seconds = 9.0
    w.clients.users.cancel_overdue_queries()
    [(token, response)] = w.take_responses(wire)
    assert (token, response["t"]) == (3, 18)
    assert "max_query_seconds" in response["r"][0]
    connection.data_received(frame(2, b"[2]"))  # an idle stream is unaffected
    [(token, response)] = w.take_responses(wire)
    assert (token, len(response["r"])) == (2, 100)


def test_connections_are_listed_closed_and_end_with_their_user(world, frame):
    w = world()
    connection, wire = w.connect()
    connection.data_received(frame(1, b"[1,5]") + frame(2, [1, [WAIT, []]]))
    w.seconds = 7.0
    w.connect(log_in=b"")
    [row] = w.clients.users.connections()
    assert (row.user, row.address, row.since_s, row.queries, row.running) == ("admin", ("10.0.0.7", 4711), 0.0, 2, 1)
    assert not w.clients.users.close("another")
    assert w.clients.users.close(row.connection_id)
    assert wire.is_closed
    bob, bobs = Connection(w.clients, HandoffState(Login("bob"), one_at_a_time=False)), FakeTransport()
    bob.connected(bobs, ("10.0.0.7", 4711))
    w.clients.users.check_logins("ann")
    assert not bobs.is_closed
    w.clients.users.check_logins("bob")
    assert bobs.is_aborted
    bob.connection_lost(None)
    w.reactor.advance(2)
    assert w.clients.users.counts == {}


def test_connection_limit(world):
    w = world(max_connections=2)
    w.connect()
    w.connect()
    connection, wire = w.connect(log_in=b"")
    assert wire.is_closed
    connection.data_received(LOG_IN)
    connection.connection_lost(None)
    assert len(w.clients.connections) == 2


def test_oversized_query_gets_an_error_and_closes(world, frame):
    w = world(max_query_bytes=100, drain_timeout_s=300)
    connection, wire = w.connect()
    connection.data_received(frame(1, b"x" * 200)[:100])
    assert not wire.is_closed
    connection.data_received(b"x" * 112)
    assert w.take_responses(wire) == [
        (1, {"t": 16, "r": ["Query size (200) greater than maximum (99)."], "b": [], **NOT_WRITTEN})
    ]
    assert wire.is_closed


def test_draining_an_oversized_query_times_out(world, frame):
    w = world(max_query_bytes=100, drain_timeout_s=300)
    connection, wire = w.connect()
    connection.data_received(frame(1, b"x" * 200)[:100])
    w.reactor.advance(301)
    assert wire.is_aborted


def test_partial_queries_share_one_memory_limit(world, frame):
    w = world(max_receiving_bytes=1000)
    first, first_wire = w.connect()
    first.data_received(frame(1, b"[1," + b"5" * 800 + b"]")[:700])
    assert w.clients.receiving_bytes == 688
    second, second_wire = w.connect()
    second.data_received(frame(2, b"[1," + b"5" * 800 + b"]")[:400])
    ((token, response),) = w.take_responses(second_wire)
    assert (token, response["e"]) == (2, 2000000)
    assert second_wire.is_closed
    assert not first_wire.is_closed
    first.data_received(frame(1, b"[1," + b"5" * 800 + b"]")[700:])
    assert w.clients.receiving_bytes == 0


def test_running_queries_are_listed_and_can_be_killed(world, frame):
    w = world()
    connection, wire = w.connect()
    w.connect()
    w.seconds = 10.0
    connection.data_received(frame(1, [1, [WAIT, []]]) + frame(2, [1, [RANGE, [500]]]) + frame(3, [1, [CHANGES, []]]))
    w.take_responses(wire)
    w.seconds = 12.5
    running = w.clients.running()
    assert [json.loads(query.body)[1][0] for query in running] == [WAIT, RANGE, CHANGES]
    assert [query.duration_s for query in running] == [2.5, 2.5, 2.5]
    assert {(query.user, query.address, query.connection_id) for query in running} == {("admin", ("10.0.0.7", 4711), 1)}
    assert len({query.query_id for query in running}) == 3
    assert w.clients.active == 1
    killed = "Query terminated by the `rethinkdb.jobs` table."
    assert w.clients.kill(running[0].query_id)
    assert w.take_responses(wire) == [(1, {"t": 18, "e": 4200000, "r": [killed], "b": [], **UNKNOWN})]
    assert not w.clients.kill(running[0].query_id)
    assert w.clients.kill(running[2].query_id)
    assert w.evaluator.cursors[1].closed == 1
    connection.data_received(frame(3, [2]))
    assert w.take_responses(wire) == [(3, {"t": 18, "e": 4200000, "r": [killed], "b": [], **NOT_WRITTEN})]
    assert len(w.clients.running()) == 1


def test_query_lists_itself_and_survives_its_own_kill(world, frame):
    w = world()

    def start(body, context):
        (running,) = w.clients.running()
        assert (running.body, running.connection_id, running.user) == (body, 1, "admin")
        assert w.clients.kill(running.query_id)
        context.fibers.maybe_yield()
        return evaluate(body, context)

    evaluate, w.evaluator.start = w.evaluator.start, start
    connection, wire = w.connect()
    connection.data_received(frame(1, b"[1,5]"))
    connection.data_received(frame(1, b"[1,5]") + frame(2, b"[1,5]"))
    assert [(token, response["r"]) for token, response in w.take_responses(wire)] == [(1, [5]), (1, [5]), (2, [5])]
    assert w.clients.running() == []


def test_disconnect_cancels_queries(world, frame):
    w = world()
    w.evaluator.spin = w.spin
    connection, wire = w.connect()
    connection.data_received(frame(1, [1, [WAIT, []]]) + frame(2, [1, [RANGE, [500]]]) + frame(3, [1, [SYNC, []]]))
    w.take_responses(wire)
    connection.connection_lost(None)
    assert w.evaluator.waiting[0].called
    assert w.evaluator.cursors[0].closed == 1
    w.reactor.advance(0)
    assert connection.session.queries == {}
    assert w.clients.connections == {}
    assert wire.written == b""
    connection.connection_lost(None)


def test_cursor_close_error_is_only_logged(world, frame, caplog):
    w = world()
    connection, wire = w.connect()
    connection.data_received(frame(2, [1, [RANGE, [500]]]))
    w.take_responses(wire)

    def close():
        raise RuntimeError("a bug in a stream")

    w.evaluator.cursors[0].close = close
    connection.data_received(frame(2, [3]) + frame(3, b"[1,5]"))
    assert [token for token, _ in w.take_responses(wire)] == [2, 3]
    assert "a bug in a stream" in caplog.text


def test_drain_serves_a_connection_until_it_is_idle(world, frame):
    w = world()
    connection, wire = w.connect()
    _, idle = w.connect()
    _, greeting = w.connect(log_in=b"")
    connection.data_received(frame(1, [1, [WAIT, []]]))
    connection.data_received(frame(2, [1, [CHANGES, []]]))
    connection.data_received(frame(2, [2]))
    w.take_responses(wire)
    drained = []
    w.clients.drain(10).addCallback(drained.append)
    assert idle.is_closed
    assert greeting.is_closed
    assert w.take_responses(wire) == []  # a feed would never finish, so its connection closes
    assert not wire.is_closed
    connection.data_received(frame(4, b"[1,5]"))
    assert w.take_responses(wire) == [(4, {"t": 1, "r": [5]})]
    connection.data_received(frame(5, [1, [CHANGES, []]]) + frame(5, [2]))
    assert [token for token, _ in w.take_responses(wire)] == [5]
    refused, late = w.connect(log_in=b"")
    assert late.written == b"ERROR: Server is shutting down.\n\0"
    refused.connection_lost(None)
    w.evaluator.waiting[0].callback(b"5")
    assert w.take_responses(wire) == [(1, {"t": 1, "r": [5]})]
    assert wire.is_closed
    for member in list(w.clients.connections.values()):
        member.connection_lost(None)
    assert drained == [None]
    assert w.reactor.getDelayedCalls() == []


def test_drain_makes_a_busy_connection_idle_by_refusing_queries(world, frame, caplog):
    w = world()
    connection, wire = w.connect()
    connection.data_received(frame(1, [1, [WAIT, []]]))
    w.clients.drain(10)
    w.reactor.advance(5)
    connection.data_received(frame(2, b"[1,5]"))
    assert [(token, response["e"]) for token, response in w.take_responses(wire)] == [(2, 4100000)]
    connection.data_received(frame(3, [1, 5, {"noreply": True}]) + frame(4, [4]))
    w.evaluator.waiting[0].callback(b"5")
    assert [token for token, _ in w.take_responses(wire)] == [1], "noreply_wait must not succeed"
    assert (wire.is_closed, w.clients.noreply_failures) == (True, 1)
    assert "a noreply query failed" in caplog.text


def test_noreply_wait_does_not_succeed_for_a_query_that_a_stop_cancels(world, frame):
    w = world()
    connection, wire = w.connect()
    connection.data_received(frame(1, [1, [WAIT, []], {"noreply": True}]) + frame(2, [4]))
    w.clients.drain(10)
    w.reactor.advance(10)
    assert (w.take_responses(wire), wire.is_closed, w.clients.noreply_failures) == ([], True, 1)


def test_unavailable_noreply_queries_are_counted_and_logged(world, frame, caplog):
    w = world()
    connection, _ = w.connect()
    failed, unknown = ReqlOpFailedError("no leader"), ReqlOpIndeterminateError("lost")
    for error, noreply in ((failed, True), (unknown, True), (failed, False), (ReqlQueryLogicError("wrong"), True)):
        connection.data_received(frame(1, [1, [WAIT, []], {"noreply": noreply}]))
        w.evaluator.waiting.pop().errback(error)
    w.reactor.advance(10)
    assert w.clients.noreply_failures == 2
    assert "no leader" in caplog.text and "1 more noreply" in caplog.text


def test_large_noreply_queries_slow_their_client(world, frame):
    w = world(max_running=8)
    connection, wire = w.connect()
    for token in range(3):
        connection.data_received(frame(token, [1, [WAIT, []], {"noreply": True, "query_label": "x" * 200_000}]))
    assert (len(w.evaluator.waiting), wire.is_reading) == (2, False)
    w.evaluator.waiting[0].callback(b"5")
    assert (len(w.evaluator.waiting), wire.is_reading) == (3, True)


def test_query_that_a_hold_releases_after_the_close_does_not_run(world, frame):
    w = world()
    connection, wire = w.connect()
    connection.session.set_held(True)
    connection.data_received(frame(1, [1, [WAIT, []]]))
    connection.close_when_idle()
    assert wire.is_closed
    connection.session.set_held(False)
    connection._resume()
    w.reactor.advance(0)
    assert w.evaluator.waiting == []


def test_drain_times_out(world, frame):
    w = world()
    connection, wire = w.connect()
    connection.data_received(frame(1, [1, [WAIT, []]]))
    w.clients.drain(10)
    w.reactor.advance(11)
    assert w.take_responses(wire) == []
    assert wire.is_closed
    w.reactor.advance(2)
    assert wire.is_aborted


def test_idle_server_drains_immediately(world):
    assert world().clients.drain(10).called


def test_expensive_key_is_verified_in_a_thread(world, monkeypatch):
    w = world()
    w.users["admin"] = make_credential("", 10_000)
    checks = []

    def defer_to_thread(function, *args):
        checks.append((function, args, defer.Deferred()))
        return checks[0][2]

    monkeypatch.setattr("rewinddb.proxy.connection.threads.deferToThread", defer_to_thread)
    connection, wire = w.connect(log_in=b"")
    connection.data_received(LOG_IN)
    assert not wire.is_reading
    function, args, deferred = checks[0]
    deferred.callback(function(*args))
    assert wire.written == b"SUCCESS\0"
    assert wire.is_reading


def test_responses_to_pipelined_frames_are_coalesced(world, frame):
    w = world()
    connection, wire = w.connect()
    before = wire.writes
    connection.data_received(b"".join(frame(token, b"[1,5]") for token in range(16)))
    assert wire.writes == before + 1
    assert [token for token, _ in w.take_responses(wire)] == list(range(16))
    connection.data_received(frame(1, b"[1,5]"))
    assert wire.writes == before + 2


def test_coalescing_is_limited_in_size(world, frame):
    w = world()
    connection, wire = w.connect()
    before = wire.writes
    text = b'[1,"%b"]' % (b"x" * 50_000)
    connection.data_received(b"".join(frame(token, text) for token in range(7)))
    assert wire.writes == before + 3
    assert len(w.take_responses(wire)) == 7


@pytest.mark.slow
def test_large_response_is_sent_in_chunks(world, frame):
    w = world()
    items = [b'"%09d%b"' % (number, b"x" * 6000) for number in range(3000)]
    w.evaluator.start = lambda body, context: Response("array", list(items))
    expected = answer_frame(7, Response("array", items))
    connection, wire = w.connect()
    before = wire.writes
    connection.data_received(frame(1, b"[1,5]") + frame(7, b"[1,5]"))
    assert wire.writes > before + 20
    assert wire.written.endswith(expected)
    assert len(wire.written) == 2 * len(expected)


def test_responses_are_flushed_before_closing(world, frame):
    w = world(max_query_bytes=100)
    connection, wire = w.connect()
    connection.data_received(frame(1, b"[1,5]") + frame(2, b"[1,6]") + frame(3, b"x" * 200))
    assert [token for token, _ in w.take_responses(wire)] == [1, 2, 3]
    assert wire.is_closed


@pytest.fixture
def inline_world(world):
    """Returns a world that answers the query `5` inline, a connection, and the bodies that ran in a fiber."""
    w = world()
    started, start = [], w.evaluator.start

    def run(body, context):
        started.append(body)
        return start(body, context)

    w.evaluator.try_inline = lambda body, context: (
        b'"seen"' if body.startswith(b"[1,5") and context.user == "admin" else None
    )
    w.evaluator.start = run
    return (w, *w.connect(), started)


def test_inline_query_needs_no_fiber(inline_world, frame):
    w, connection, wire, started = inline_world
    connection.data_received(frame(1, b"[1,5]"))
    assert w.take_responses(wire) == [(1, {"t": 1, "r": ["seen"]})]
    connection.data_received(frame(2, b"[1,6]"))
    connection.data_received(frame(1, b"[1,5]") + frame(2, b"[1,6]") + frame(3, b"[1,5]"))
    assert w.take_responses(wire) == [(2, {"t": 1, "r": [6]})] + [
        (token, {"t": 1, "r": [answer]}) for token, answer in [(1, "seen"), (2, 6), (3, "seen")]
    ]
    assert started == [b"[1,6]"] * 2
    assert w.clients.queries_total == 5
    assert w.clients.running() == []


def test_noreply_query_is_not_run_inline(inline_world, frame):
    w, connection, wire, started = inline_world
    body = b'[1,5,{"noreply":true}]'
    connection.data_received(frame(1, body))
    connection.data_received(frame(2, body) + frame(3, b"[4]"))
    assert w.take_responses(wire) == [(3, {"t": 4, "r": []})]
    assert started == [body] * 2


def test_open_stream_token_is_not_reused_inline(inline_world, frame):
    w, connection, wire, _ = inline_world
    connection.data_received(frame(1, b"[1,[152,[]]]"))
    w.take_responses(wire)
    connection.data_received(frame(1, b"[1,5]"))
    [(token, response)] = w.take_responses(wire)
    assert (token, response["t"]) == (1, 16)


@pytest.fixture(params=["in a fiber", "inline"])
def deferring_world(world, request):
    """Returns a world whose queries all defer their response, a connection, and the completion callbacks."""
    w = world()
    begun = []
    w.evaluator.start = lambda body, context: DeferredResponse(Response("atom", [body]), begun.append)
    if request.param == "inline":
        w.evaluator.try_inline = lambda body, context: DeferredResponse(Response("atom", [body]), begun.append)
    return (w, *w.connect(), begun)


def test_promised_response_waits_for_completion(deferring_world, frame):
    w, connection, wire, begun = deferring_world
    connection.data_received(frame(1, b"[1,5]"))
    connection.data_received(frame(2, b"[1,6]") + frame(3, b"[1,7]"))
    assert w.take_responses(wire) == []
    assert len(w.clients.running()) == 3
    assert w.clients.active == 1
    begun[2](None)
    begun[0](None)
    assert w.take_responses(wire) == [(3, {"t": 1, "r": [[1, 7]]}), (1, {"t": 1, "r": [[1, 5]]})]
    begun[1](LeadershipLost("gone"))
    ((token, response),) = w.take_responses(wire)
    assert (token, response["t"], response["e"]) == (2, 18, 4200000)
    assert w.clients.running() == []


def test_promised_query_can_be_killed_stopped_or_abandoned(deferring_world, frame):
    w, connection, wire, begun = deferring_world
    connection.data_received(frame(1, b"[1,5]"))
    (running,) = w.clients.running()
    assert w.clients.kill(running.query_id)
    assert w.take_responses(wire)[0][1]["r"] == ["Query terminated by the `rethinkdb.jobs` table."]
    connection.data_received(frame(2, b"[1,5]"))
    connection.data_received(frame(2, b"[3]"))
    assert [token for token, _ in w.take_responses(wire)] == [2, 2]
    connection.data_received(frame(3, b"[1,5]"))
    connection.connection_lost(None)
    for done in begun:
        done(None)
    assert w.take_responses(wire) == []
    assert w.clients.connections == {}


def test_noreply_wait_includes_promised_queries(deferring_world, frame):
    w, connection, wire, begun = deferring_world
    connection.data_received(frame(1, b'[1,5,{"noreply":true}]') + frame(2, b"[4]"))
    assert w.take_responses(wire) == []
    begun[0](None)
    assert w.take_responses(wire) == [(2, {"t": 4, "r": []})]


def test_drain_waits_for_promised_responses(deferring_world, frame):
    w, connection, wire, begun = deferring_world
    connection.data_received(frame(1, b"[1,5]"))
    w.clients.drain(10.0)
    assert not wire.is_closed
    begun[0](None)
    assert w.take_responses(wire) == [(1, {"t": 1, "r": [[1, 5]]})]
    assert wire.is_closed


def test_promise_after_a_wait_is_awaited(deferring_world, frame):
    w, _, _, begun = deferring_world
    promise, first = w.evaluator.start, defer.Deferred()

    def wait_then_promise(body, context):
        context.fibers.wait(first)
        return promise(body, context)

    w.evaluator.start = wait_then_promise
    w.evaluator.try_inline = lambda body, context: None
    waiting, wire = w.connect()
    waiting.data_received(frame(1, b"[1,5]"))
    assert begun == []
    first.callback(None)
    assert len(begun) == 1
    assert w.take_responses(wire) == []
    begun[0](None)
    assert w.take_responses(wire) == [(1, {"t": 1, "r": [[1, 5]]})]


def test_only_local_long_reads_are_throttled(world, frame):
    w = world()
    w.clients.throttle.is_throttling = lambda: True
    for reached, is_local_client in (("10.0.0.7", True), ("10.0.0.1", False)):
        connection, wire = w.connect(reached=reached)
        connection.data_received(frame(1, [1, [RANGE, [2000]]]))
        for _ in range(LONG_READ_RESPONSES):
            connection.data_received(frame(1, [2]))
        assert len(w.take_responses(wire)) == 1 + LONG_READ_RESPONSES
        connection.data_received(frame(1, [2]))
        assert w.take_responses(wire) == [] if is_local_client else w.take_responses(wire) != []
        w.reactor.advance(PAUSE_S)
        connection.data_received(frame(1, [3]))
        answers = w.take_responses(wire)
        assert [body["t"] for _, body in answers] == ([3, 2] if is_local_client else [2])
        assert w.evaluator.cursors[-1].closed == 1


def test_close_feeds_closes_only_feed_connections(world, frame):
    w = world()
    connection, wire = w.connect()
    other, idle = w.connect()
    connection.data_received(frame(2, [1, [CHANGES, []]]))
    connection.data_received(frame(2, [2]))
    w.take_responses(wire)
    w.clients.close_feeds()
    assert (wire.is_closed, w.take_responses(wire)) == (True, [])
    assert not idle.is_closed
    other.data_received(frame(1, b"[1,5]"))
    assert w.take_responses(idle) == [(1, {"t": 1, "r": [5]})]


def test_write_batch_keeps_the_order_of_responses_in_one_write(world, frame):
    w = world()
    (broken, broken_wire), (connection, wire) = w.connect(), w.connect()
    for one in (broken, connection):
        one.data_received(frame(1, [1, [CHANGES, []]]) + frame(2, [1, [CHANGES, []]]))
    connection.data_received(frame(3, [1, [WAIT, []]]))
    w.take_responses(wire)
    writes, broken_wire.is_closed = wire.writes, True
    with w.clients.write_batch:
        for one, token in ((broken, 1), (connection, 2), (connection, 1)):
            one.send_changes(one.session.queries[token], b'{"t":3,"r":[]}')
        w.evaluator.waiting.pop().callback(b"5")
        w.reactor.advance(0)
        assert wire.writes == writes
    assert [token for token, _ in w.take_responses(wire)] == [2, 1, 3] and wire.writes == writes + 1
    w.reactor.advance(0)
    assert broken_wire.is_aborted and not wire.is_aborted


class FakeSocketTransport(FakeTransport):
    """A transport with a file descriptor, like that of a socket without TLS."""

    def get_extra_info(self, name):
        assert name == "socket"
        return self

    def fileno(self):
        return 7

    def is_closing(self):
        return self.is_closed or self.is_aborted


@pytest.fixture
def movable(world, frame):
    """Returns a connection that can be handed off, and a record of the handoffs."""
    w = world()
    connection, wire = Connection(w.clients), FakeSocketTransport()
    connection.connected(wire, ("10.0.0.7", 4711))
    connection.data_received(LOG_IN)
    sent = []

    def send(handle, known):
        sent.append((handle, known))
        return True

    return w, connection, wire, send, sent


def test_connection_resumes_after_handoff(movable, world, frame):
    w, connection, wire, send, sent = movable
    connection.data_received(frame(1, b"[1,5]"))
    assert connection.move(send)
    assert sent == [(7, HandoffState(Login("admin"), one_at_a_time=False))]
    assert (wire.is_aborted, w.clients.connections) == (True, {})
    other = world()
    resumed, same_wire = Connection(other.clients, sent[0][1]), FakeTransport()
    resumed.connected(same_wire, ("10.0.0.7", 4711))
    resumed.data_received(frame(2, b"[1,6]"))
    assert other.take_responses(same_wire) == [(2, {"t": 1, "r": [6]})]
    assert (other.evaluator.contexts[0].user, len(other.clients.connections)) == ("admin", 1)


def test_busy_connection_is_not_handed_off(movable, frame):
    w, connection, wire, send, sent = movable
    whole = frame(9, b"[1,5]")
    for begins, ends in (
        (lambda: connection.data_received(frame(1, [1, [WAIT, []]])), lambda: w.evaluator.waiting[0].callback(b"5")),
        (
            lambda: connection.data_received(frame(2, [1, [RANGE, [2000]]])),
            lambda: connection.data_received(frame(2, [3])),
        ),
        (lambda: connection.data_received(whole[:7]), lambda: connection.data_received(whole[7:])),
        (lambda: setattr(wire, "buffer_bytes", 1), lambda: setattr(wire, "buffer_bytes", 0)),
        (connection.pause_writing, connection.resume_writing),
    ):
        begins()
        assert not connection.move(send)
        ends()
        assert not connection.move(lambda handle, known: False)  # the other process cannot accept it now
    assert (sent, wire.is_aborted) == ([], False)
    assert connection.move(send)


@pytest.mark.parametrize("is_pinned", [False, True])
def test_returned_connection_opens_its_feed_without_another_handoff(movable, world, frame, is_pinned):
    _, _, _, send, sent = movable
    w = world()
    w.clients.feed_target = lambda: send
    state = HandoffState(Login("admin"), one_at_a_time=False, rest=frame(1, b"[1,[152,[]]]"), is_pinned=is_pinned)
    Connection(w.clients, state).connected(FakeSocketTransport(), ("10.0.0.7", 4711))
    assert (len(w.evaluator.contexts), len(sent)) == ((1, 0) if is_pinned else (0, 1))


def test_unauthenticated_connection_is_not_handed_off(world, movable):
    w = world()
    _, _, _, send, sent = movable
    fresh, wire = Connection(w.clients), FakeSocketTransport()
    fresh.connected(wire, ("10.0.0.7", 4711))
    assert not fresh.move(send)
    assert sent == []


def test_handoff_to_a_draining_server_closes_the_connection(world):
    w = world()
    w.clients.drain(10.0)
    connection, wire = Connection(w.clients, HandoffState(Login("admin"), one_at_a_time=False)), FakeTransport()
    connection.connected(wire, ("10.0.0.7", 4711))
    assert wire.is_closed


@pytest.mark.parametrize("event", ["finish", "kill"])
def test_failing_transport_closes_only_its_connection(world, frame, event):
    w = world()
    (broken, broken_wire), (_, other_wire) = w.connect(), w.connect()
    broken.data_received(frame(1, [1, [WAIT, []]]))

    def fail(*_):
        raise RuntimeError("the handle is closed")

    broken_wire.write = broken_wire.close = fail
    if event == "finish":
        broken.finish("Stop.")
    else:
        assert w.clients.kill(w.clients.running()[0].query_id)
    w.reactor.advance(0)
    assert broken_wire.is_aborted
    assert not other_wire.is_closed
    assert w.clients.users.counts == {"admin": 1}
