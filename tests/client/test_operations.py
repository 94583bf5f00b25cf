"""The rules for repeating a query, against scripted responses and a clock that the test moves."""

import json
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rethinkdb import errors, r

from rewinddb import DeadlineError, OutcomeUnknownError, ResumeError
from rewinddb.client.errors import Interruption, Silence
from rewinddb.client.feeds import MAX_HELD_BYTES, watch
from rewinddb.client.link import NO_RESULT, Link
from rewinddb.client.operations import Call, Scan
from rewinddb.client.requests import Request, tags
from rewinddb.client.session import Session
from rewinddb.client.settings import read_settings

READ, WRITE = r.table("t").get(1), r.table("t").insert({})
SERVER_TIME = 1_800_000_000
LOST = Interruption("lost")
DONE = {"t": 1, "r": ["done"]}


def failure(message="failed", kind=4_100_000, **outcome):
    return {"t": 18, "e": kind, "r": [message], "b": []} | ({"outcome": outcome} if outcome else {})


def unknown_option(name):
    return {"t": 17, "r": [f"Unrecognized global optional argument `{name}`."], "b": []}


def batch(*rows, is_feed=True):
    return {"t": 3, "r": rows, "n": [1] if is_feed else []}


NO_KEYS = unknown_option("idempotency_key")
FAILOVER = failure(written=None, retryable=True)
FINAL = failure("no funds", 5_000_000, written=False, retryable=False)
EXPIRED = failure(written=None, retryable=False, code="key_expired")


class Shell:
    """Runs operations as a client does. `started` has the parsed START of each attempt."""

    def __init__(self):
        self.now = 0.0
        self.session = Session(read_settings("rethinkdb://a,b,c", {}), lambda: self.now)
        self.started = []
        self.has_keys = True

    def play(self, operation, *responses):
        responses = list(responses)
        while responses:
            try:
                operation.begin_attempt()
                request, operation.sent_at = json.loads(operation.next_request()), self.now
                if request[1:2] == [[102, [[103, []]]]]:
                    response = {"t": 1, "r": [SERVER_TIME + self.now]} if self.has_keys else NO_KEYS
                else:
                    self.started += [request] if request[0] == 1 else []
                    response = responses.pop(0)
                if isinstance(response, Interruption):
                    raise response
                operation.receive(json.dumps(response).encode())
            except Interruption as interruption:
                Link(self.session.clock).release(operation)
                self.now += operation.recover(interruption)
        return operation

    def run(self, query, *responses, **options):
        return self.play(Call(Request(self.session, query, options)), *responses).result

    @property
    def keys(self):
        return [options.get("idempotency_key") for _, _, options in self.started]


@pytest.fixture
def shell():
    return Shell()


def test_read_starts_again_on_the_next_member_without_its_earlier_rows(shell):
    first = shell.session.generation
    assert shell.run(READ, batch(1, is_feed=False), LOST, FAILOVER, batch(1, is_feed=False), {"t": 2, "r": [2]}) == [
        1,
        2,
    ]
    assert shell.keys == [None] * 3 and shell.session.generation == first + 2


def test_all_attempts_of_a_write_are_the_same(shell):
    assert shell.run(WRITE, LOST, FAILOVER, LOST, LOST, DONE) == "done"
    assert shell.started == shell.started[:1] * 5
    assert shell.started[0][2]["idempotency_deadline"] == SERVER_TIME + 90
    shell.run(WRITE, DONE)
    assert len(set(shell.keys)) == 2


def test_outcome_under_an_own_key_is_unknown_until_a_server_has_answered(shell):
    no_leader = failure(written=False, retryable=True)
    with pytest.raises(OutcomeUnknownError, match="deadline of 30 seconds"):
        shell.run(WRITE, *[no_leader] * 100, idempotency_key="used by an earlier call")


def test_stored_row_is_not_taken_for_a_failed_write(shell):
    row = {"id": 1, "errors": 3, "first_error": "of an import", "inserted": 0}
    assert shell.run(WRITE["changes"][0]["new_val"], {"t": 1, "r": [row]}) == row


def test_unknown_outcome_has_a_key_that_keeps_its_expiry(shell):
    with pytest.raises(OutcomeUnknownError, match="deadline of 30 seconds") as caught:
        shell.run(WRITE, *[LOST] * 100)
    assert shell.now == 30
    with pytest.raises(OutcomeUnknownError):
        shell.run(WRITE, EXPIRED, idempotency_key=caught.value.idempotency_key)
    assert shell.started[-1] == shell.started[0]


def test_callers_key_has_no_expiry(shell):
    shell.run(WRITE, DONE, idempotency_key="payment 1", tags={"a": "b"}, atomic=True)
    assert list(shell.started[0][2].items()) == [
        ("atomic", True),
        ("tags", {"a": "b"}),
        ("idempotency_key", "payment 1"),
    ]


def test_key_that_a_wrong_clock_has_expired_is_replaced(shell):
    assert shell.run(WRITE, EXPIRED, DONE) == "done"
    assert len(set(shell.keys)) == 2


@pytest.mark.parametrize(
    ("query", "responses", "expected"),
    [
        (READ, [LOST] * 100, DeadlineError),
        (READ, [LOST, FINAL], errors.ReqlUserError),
        (READ, [failure("Table `test.t` does not exist.")], errors.ReqlOpFailedError),
        (READ, [failure("Table `test.leader` does not exist.")], errors.ReqlOpFailedError),
        (
            READ,
            [failure("Query terminated by the `rethinkdb.jobs` table.", 4_200_000)],
            errors.ReqlOpIndeterminateError,
        ),
        (WRITE, [failure(written=False, retryable=True)] * 100, DeadlineError),
        (WRITE, [FINAL], errors.ReqlUserError),
        (WRITE, [LOST, FINAL], OutcomeUnknownError),
        (WRITE, [LOST, failure(written=True, retryable=False, code="partly_applied")], errors.ReqlOpFailedError),
        (WRITE, [LOST, EXPIRED], OutcomeUnknownError),
        (WRITE, [LOST, *[NO_KEYS] * 100], OutcomeUnknownError),
        (WRITE, [NO_KEYS, LOST], OutcomeUnknownError),
        (WRITE, [NO_KEYS, failure("Cannot perform write: lost contact with primary replica")], OutcomeUnknownError),
        (r.branch_reset("staging"), [LOST], OutcomeUnknownError),
        (r.http("url", method="POST"), [LOST], OutcomeUnknownError),
    ],
)
def test_error_for_the_caller(shell, query, responses, expected):
    with pytest.raises(errors.ReqlError) as caught:
        shell.run(query, *responses)
    assert type(caught.value) is expected


def test_server_without_keys_is_recognized_before_a_write_until_it_has_them(shell):
    for has_keys in (False, False, True):
        shell.has_keys = has_keys
        shell.run(WRITE, DONE)
        shell.now += 11
    assert [key is not None for key in shell.keys] == [False, False, True]


def test_server_without_keys_and_tags_gets_neither(shell):
    closing = failure("The server is closing this connection, and has not run the query.")
    with tags(request="a"):
        assert shell.run(WRITE, NO_KEYS, unknown_option("tags"), closing, DONE) == shell.run(WRITE, DONE) == "done"
    assert [options for _, _, options in shell.started[2:]] == [{}] * 3
    assert shell.run(READ, failure("Cannot perform read: primary replica for shard not available"), DONE) == "done"
    with pytest.raises(errors.ReqlCompileError, match="idempotency_key"):
        shell.run(WRITE, NO_KEYS, idempotency_key="payment 1")


@given(st.lists(st.sampled_from([LOST, FAILOVER, FINAL, EXPIRED, NO_KEYS, failure(written=False, retryable=True)])))
def test_write_that_may_be_applied_is_repeated_only_with_its_key(responses):
    shell, error = Shell(), None
    try:
        shell.run(WRITE, *responses, DONE)
    except errors.ReqlError as caught:
        error = caught
    doubts = [at for at, one in enumerate(responses[: len(shell.keys)]) if one is LOST or one is FAILOVER]
    if doubts:
        key, *later = shell.keys[doubts[0] :]
        assert set(later) <= {key} - {None}
        assert error is None or error.idempotency_key == key


def test_stream_starts_again_only_before_its_first_row(shell):
    scan = shell.play(Scan(Request(shell.session, READ, {})), LOST, batch(1, is_feed=False))
    with pytest.raises(ResumeError, match="lost"):
        shell.play(scan, LOST)
    assert list(scan.queue) == [1]


def test_feed_replaces_incomplete_initial_values_and_resumes_behind_what_it_has_queued(shell):
    feed = watch(shell.session, r.table("t"), None, {"include_initial": True})
    shell.play(feed, batch({"new_val": "discarded"}), LOST, batch({"new_val": 1}))
    assert not feed.has_begun
    shell.play(feed, batch({"position": "a"}, {"new_val": 2, "position": "b"}, {"error": "overflow"}, {"new_val": 9}))
    shell.now += 3600
    feed.renew_deadline()
    shell.play(feed, batch({"new_val": 3, "position": "c"}))
    assert shell.started[-1][1][2]["resume_after"] == "b"
    assert [(feed.take()["new_val"], feed.position) for _ in range(3)] == [(1, "a"), (2, "b"), (3, "c")]


def test_feed_says_that_it_cannot_resume_within_large_initial_values(shell):
    feed = watch(shell.session, r.table("t"), None, {"include_initial": True})
    with pytest.raises(ResumeError, match="initial values"):
        shell.play(feed, batch({"new_val": "x" * MAX_HELD_BYTES}), LOST)


def test_live_query_continues_from_its_last_result(shell):
    feed = watch(shell.session, r.table("t").count(), None, {"live": True})
    shell.play(feed, batch({"new_val": 1}), LOST, batch({"new_val": 1}), LOST, batch({"new_val": 3}))
    assert list(feed.queue) == [{"old_val": 1, "new_val": 3, "position": None}]


@given(st.lists(st.integers(1, 20), min_size=1))
def test_link_reads_frames_however_they_are_cut(sizes):
    shell = Shell()
    link, calls = Link(shell.session.clock), [Call(Request(shell.session, READ, {})) for _ in range(3)]
    for call in calls:
        link.poll(call)
    link.release(calls[1])
    data = b"".join(struct.pack("<QI", token, token) + b"x" * token for token in (3, 0, 2, 1))
    while data:
        sizes.append(size := sizes.pop(0))
        link.receive(data[:size])
        data = data[size:]
    assert [link.take(call) for call in calls] == [b"x", None, b"xxx"]


@pytest.mark.parametrize("cut", [0, 5, 20, None])
def test_shortcut_gives_the_result_or_leaves_its_attempt_to_a_call(shell, cut):
    link, request = Link(shell.session.clock), Request(shell.session, WRITE, {"idempotency_key": "a"})
    assert link.shortcut(request)[12:] == request.text(30)
    token, body = link.last_token, b'{"t":1,"r":["done"]}'
    frame = struct.pack("<QI", token, len(body)) + body
    result = link.shortcut_result(request, token, frame[:cut])
    if cut is None:
        assert result == "done"
        return
    assert result is NO_RESULT
    call = Call(request).take_over(token, shell.now)
    assert link.poll(call) == b""
    link.receive(frame[cut:])
    assert link.take(call) == body
    with pytest.raises(OutcomeUnknownError):
        shell.play(call, *[LOST] * 100)


def test_link_tells_a_slow_query_from_a_frozen_member(shell):
    link, call = Link(shell.session.clock), Call(Request(shell.session, READ, {}))
    link.poll(call)
    for _ in range(10):
        shell.now += 1
        probe = link.poll(call)
        assert probe.endswith(b"[5]")
        link.receive(probe)
    shell.now += 1
    assert link.poll(call) == probe
    shell.now += 2
    with pytest.raises(Silence):
        link.poll(call)


def test_frozen_member_is_noticed_although_each_query_is_cancelled_early(shell):
    link = Link(shell.session.clock)
    with pytest.raises(Silence):
        for _ in range(30):
            link.poll(call := Call(Request(shell.session, READ, {})))
            shell.now += 0.1
            link.release(call)
