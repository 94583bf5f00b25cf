"""The session state machine: tokens, cursors, noreply and STOP."""

from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlUserError
from rewinddb.proxy.session import KILLED, Close, Disconnect, Interrupt, Query, Session, Start
from rewinddb.reql.context.responses import Interrupted, QueryContext, Response
from tests.example_counts import examples
from tests.outcomes import NOT_WRITTEN

ATOM = Response("atom", [b"1"])
END = {"t": 2, "r": [], "n": []}
INFO = b'{"id":"an id","name":"a name","proxy":false}'


class Cursor:
    def close(self):
        pass


def stream(*items, notes=()):
    return Response("partial", list(items), list(notes), cursor=Cursor())


class Driver:
    """Executes a session's actions by recording what was sent, run, interrupted and closed."""

    def __init__(self, frame, responses, **options):
        self.session = Session(QueryContext("admin", ("h", 1), 1, None), INFO, **options)
        self.frame = frame
        self.responses = responses
        self.sent = b""
        self.runs = []
        self.interrupts = []
        self.closed = []
        self.disconnects = []

    def send(self, token, query):
        self.feed(self.frame(token, query))

    def feed(self, data):
        start = self.session.receive_start(data)
        self.perform([Start(*start, noreply=False)] if start is not None else self.session.receive(data))
        self.process_held()

    def process_held(self):
        while (actions := self.session.process_next()) is not None:
            self.perform(actions)

    def feed_late(self, data):
        """Queues input, as on a busy server, until `process_held` is called."""
        start = self.session.receive_start(data)
        if start is not None:
            self.session.hold_start(*start)
        else:
            self.session.hold(data)

    def perform(self, actions):
        for action in actions or ():
            if isinstance(action, bytes):
                self.sent += action
            elif isinstance(action, Start):
                self.runs.append(self.session.adopt(*action))
            elif isinstance(action, Query):
                self.runs.append(action)
            elif isinstance(action, Interrupt):
                self.interrupts.append(action)
            elif isinstance(action, Close):
                self.closed.append(action.cursor)
            else:
                assert isinstance(action, Disconnect)
                self.disconnects.append(action)

    def finish(self, query, answer=ATOM):
        self.perform(self.session.finished(query, answer))
        self.process_held()

    def fail(self, query, error):
        self.perform(self.session.failed(query, error))
        self.process_held()

    def take_responses(self):
        data, self.sent = self.sent, b""
        return self.responses(data)


@pytest.fixture
def driver(frame, responses):
    return lambda **options: Driver(frame, responses, **options)


def test_query_and_response(driver):
    d = driver()
    d.send(7, [1, 5])
    assert [query.body for query in d.runs] == [b"[1, 5]"]
    d.send(8, b"[1,6]")
    assert d.runs[1].body == b"[1,6]"
    d.finish(d.runs[1], Response("atom", [b"6"]))
    d.finish(d.runs[0], Response("atom", [b"5"]))
    assert d.take_responses() == [(8, {"t": 1, "r": [6]}), (7, {"t": 1, "r": [5]})]
    assert d.session.queries == {}


def test_held_starts_run_in_order(driver, frame):
    d = driver()
    d.feed_late(frame(7, [1, 5]))
    assert d.runs == []
    d.feed_late(frame(8, [1, 6]) + frame(9, [1, 7])[:5])
    d.process_held()
    assert [(query.token, query.body) for query in d.runs] == [(7, b"[1, 5]"), (8, b"[1, 6]")]
    d.feed_late(frame(9, [1, 7])[5:])
    d.process_held()
    assert [query.token for query in d.runs] == [7, 8, 9]


def test_start_is_not_registered_before_adoption(driver, frame):
    session = driver().session
    assert session.receive(frame(7, [1, 5])) == [Start(7, b"[1, 5]", noreply=False)]
    assert session.queries == {}
    assert session.receive_start(frame(7, [1, 6])) == (7, b"[1, 6]")


def test_held_start_waits_while_blocked(driver, frame):
    d = driver()
    d.feed_late(frame(7, [1, 5]))
    d.session.set_blocked(True)
    d.process_held()
    assert d.runs == []
    d.session.set_blocked(False)
    d.process_held()
    assert len(d.runs) == 1


def test_server_info(driver):
    d = driver()
    d.send(1, [5])
    assert d.take_responses() == [(1, {"t": 5, "r": [{"id": "an id", "name": "a name", "proxy": False}]})]


def test_malformed_query_keeps_the_connection_open(driver):
    d = driver()
    d.send(1, b"nonsense")
    d.send(2, [9])
    d.send(3, b"[5]")
    first, second, third = d.take_responses()
    assert first == (1, {"t": 16, "r": ["Client is buggy (failed to deserialize query)."], "b": [], **NOT_WRITTEN})
    assert second == (
        2,
        {"t": 16, "r": ["Server could not parse query: Unrecognized QueryType: 9."], "b": [], **NOT_WRITTEN},
    )
    assert third[1]["t"] == 5


def test_stream_is_continued_to_its_end(driver):
    d = driver()
    d.send(5, [1, "rows"])
    (query,) = d.runs
    d.finish(query, stream(b"1", b"2"))
    d.send(5, [2])
    assert d.runs == [query, query]
    d.finish(query, Response("sequence", [b"3"]))
    assert d.take_responses() == [(5, {"t": 3, "r": [1, 2], "n": []}), (5, {"t": 2, "r": [3], "n": []})]
    d.send(5, [2])
    assert d.take_responses() == [(5, {"t": 16, "r": ["Token 5 not in stream cache."], "b": [], **NOT_WRITTEN})]
    assert d.closed  # the finished cursor is closed
    assert d.session.queries == {}


def test_stop_between_batches(driver):
    d = driver()
    d.send(5, [1, "rows"])
    answer = stream(b"1")
    d.finish(d.runs[0], answer)
    d.take_responses()
    d.send(5, [3])
    assert d.take_responses() == [(5, END)]
    assert d.closed == [answer.cursor]
    d.send(5, [3])
    assert d.take_responses() == [(5, {"t": 16, "r": ["Token 5 not in stream cache."], "b": [], **NOT_WRITTEN})]


def test_stop_of_a_waiting_feed_answers_both_requests(driver):
    d = driver()
    d.send(5, [1, "feed"])
    answer = stream(notes=[1])
    d.finish(d.runs[0], answer)
    d.send(5, [2])
    assert d.take_responses() == [(5, {"t": 3, "r": [], "n": [1]})]
    d.send(5, [3])
    assert [(action.query, action.message) for action in d.interrupts] == [(d.runs[0], "")]
    assert d.take_responses() == []
    d.fail(d.runs[0], Interrupted(""))
    assert d.take_responses() == [(5, END), (5, END)]
    assert d.closed == [answer.cursor]


def test_stop_after_the_batch_is_ready(driver):
    d = driver()
    d.send(5, [1, "rows"])
    d.send(5, [3])
    answer = stream(b"1")
    d.finish(d.runs[0], answer)
    assert d.take_responses() == [(5, {"t": 3, "r": [1], "n": []}), (5, END)]
    assert d.closed == [answer.cursor]
    assert d.session.queries == {}


def test_stop_of_a_non_stream_query(driver):
    d = driver()
    d.send(5, [1, "long"])
    d.send(5, [3])
    d.fail(d.runs[0], Interrupted(""))
    assert d.take_responses() == [(5, END), (5, END)]


def test_early_continue_is_queued(driver):
    d = driver()
    d.send(5, [1, "rows"])
    d.send(5, [2])
    d.finish(d.runs[0], stream(b"1"))
    assert len(d.runs) == 2
    d.finish(d.runs[1], Response("sequence", [b"2"]))
    assert d.take_responses() == [(5, {"t": 3, "r": [1], "n": []}), (5, {"t": 2, "r": [2], "n": []})]


def test_continue_after_the_end(driver):
    d = driver()
    d.send(5, [1, "rows"])
    d.send(5, [2])
    d.finish(d.runs[0])
    assert d.take_responses() == [
        (5, {"t": 1, "r": [1]}),
        (5, {"t": 16, "r": ["ERROR: duplicate token 5"], "b": [], **NOT_WRITTEN}),
    ]


@pytest.mark.parametrize("query", [[1, 6], [4], b"[1,6]"])
def test_duplicate_token_is_rejected(driver, query):
    d = driver()
    d.send(-5, [1, 5])
    d.send(-5, query)
    assert d.take_responses() == [(-5, {"t": 16, "r": ["ERROR: duplicate token -5"], "b": [], **NOT_WRITTEN})]
    d.finish(d.runs[0])
    assert d.take_responses() == [(-5, {"t": 1, "r": [1]})]
    d.send(-5, [1, 6])
    assert len(d.runs) == 2


def test_error_ends_the_query(driver):
    d = driver()
    d.send(5, [1, "rows"])
    answer = stream(b"1")
    d.finish(d.runs[0], answer)
    d.send(5, [2])
    d.fail(d.runs[0], ReqlUserError("x", (1,)))
    assert d.take_responses()[1] == (5, {"t": 18, "e": 5000000, "r": ["x"], "b": [1], **NOT_WRITTEN})
    assert d.closed == [answer.cursor]
    d.send(5, [2])
    assert d.take_responses() == [(5, {"t": 16, "r": ["Token 5 not in stream cache."], "b": [], **NOT_WRITTEN})]


def test_noreply_wait_covers_earlier_noreply_queries(driver):
    d = driver()
    d.send(1, [1, "a", {"noreply": True}])
    d.send(2, [1, "b"])
    d.send(3, [1, "c", {"noreply": True}])
    d.send(4, [4])
    d.send(5, [1, "d", {"noreply": True}])
    d.send(6, [4])
    a, b, c, e = d.runs
    d.finish(c)
    assert d.take_responses() == []
    d.fail(a, ReqlUserError("x"))
    assert d.take_responses() == [(4, {"t": 4, "r": []})]
    d.finish(e)
    assert d.take_responses() == [(6, {"t": 4, "r": []})]
    d.finish(b)
    assert d.take_responses() == [(2, {"t": 1, "r": [1]})]
    d.send(7, [4])
    assert d.take_responses() == [(7, {"t": 4, "r": []})]


def test_noreply_stream_is_closed_after_its_first_batch(driver):
    d = driver()
    d.send(1, [1, "rows", {"noreply": True}])
    answer = stream(b"1")
    d.finish(d.runs[0], answer)
    assert d.take_responses() == []
    assert d.closed == [answer.cursor]
    assert d.session.queries == {}


def test_noreply_in_an_argument_is_ignored(driver):
    d = driver()
    d.send(1, b'[1,{"noreply":true}]')
    d.finish(d.runs[0])
    assert d.take_responses() == [(1, {"t": 1, "r": [1]})]


def test_max_running_excludes_feeds(driver):
    d = driver(max_running=2)
    d.send(1, [1, "feed"])
    d.finish(d.runs[0], stream(notes=[1]))
    d.send(1, [2])  # waits forever
    for token in (2, 3, 4, 5):
        d.send(token, [1, token])
    assert [query.token for query in d.runs] == [1, 1, 2, 3]
    assert len(d.session.held) == 2
    d.finish(d.runs[3])
    assert [query.token for query in d.runs] == [1, 1, 2, 3, 4]
    d.finish(d.runs[2])
    d.finish(d.runs[4])
    d.finish(d.runs[5])
    assert [token for token, _ in d.take_responses()] == [1, 3, 2, 4, 5]
    assert d.session._running == 0


def test_one_query_at_a_time(driver):
    d = driver(max_running=1)
    d.feed(d.frame(1, [1, "a"]) + d.frame(2, [5]) + d.frame(3, [1, "c"]))
    assert [query.token for query in d.runs] == [1]
    d.finish(d.runs[0])
    assert [token for token, _ in d.take_responses()] == [1, 2]
    assert [query.token for query in d.runs] == [1, 3]


def test_blocked_session_starts_nothing(driver):
    d = driver()
    d.session.set_blocked(True)
    d.send(1, [1, "a"])
    d.send(2, [5])
    assert d.runs == []
    d.session.set_blocked(False)
    d.process_held()
    assert [query.token for query in d.runs] == [1]
    assert [token for token, _ in d.take_responses()] == [2]


def test_oversized_query(driver):
    d = driver(max_query_bytes=100)
    d.send(1, [5])
    d.send(2, b"x" * 100)
    d.send(3, [5])
    assert d.take_responses()[1:] == [
        (2, {"t": 16, "r": ["Query size (100) greater than maximum (99)."], "b": [], **NOT_WRITTEN})
    ]
    assert len(d.disconnects) == 1
    assert d.runs == []


def test_kill_a_running_query(driver):
    d = driver()
    d.send(5, [1, "long"])
    d.perform(d.session.kill(d.runs[0]))
    assert d.interrupts[0].message == KILLED
    d.fail(d.runs[0], Interrupted(KILLED))
    assert d.take_responses() == [(5, {"t": 18, "e": 4200000, "r": [KILLED], "b": [], **NOT_WRITTEN})]


def test_killed_stream_fails_at_the_next_continue(driver):
    d = driver()
    d.send(5, [1, "rows"])
    d.finish(d.runs[0], stream(b"1"))
    d.take_responses()
    d.perform(d.session.kill(d.runs[0]))
    assert len(d.closed) == 1
    d.send(5, [2])
    assert d.take_responses() == [(5, {"t": 18, "e": 4200000, "r": [KILLED], "b": [], **NOT_WRITTEN})]
    d.send(5, [2])
    assert d.take_responses()[0][1]["t"] == 16


def test_kill_a_stream_during_a_batch(driver):
    d = driver()
    d.send(5, [1, "rows"])
    d.perform(d.session.kill(d.runs[0]))
    d.finish(d.runs[0], stream(b"1"))
    assert len(d.closed) == 1
    assert d.session.queries == {}


def test_close_cancels_everything(driver):
    d = driver()
    d.send(1, [1, "long"])
    d.send(2, [1, "rows"])
    d.send(3, [1, "quiet", {"noreply": True}])
    d.finish(d.runs[1], stream(b"1"))
    d.take_responses()
    d.perform(d.session.closed())
    assert [action.query.token for action in d.interrupts] == [1, 3]
    assert len(d.closed) == 1
    d.fail(d.runs[0], Interrupted("gone"))
    d.finish(d.runs[2], stream(b"1"))
    assert d.take_responses() == []
    assert len(d.closed) == 2
    assert d.session.queries == {}
    d.send(4, [5])
    assert d.take_responses() == []


def test_stop_accepting_still_answers_running_queries(driver):
    d = driver()
    d.send(1, [1, "a"])
    d.session.stop_accepting()
    d.send(2, [1, "b"])
    d.finish(d.runs[0])
    assert d.take_responses() == [(1, {"t": 1, "r": [1]})]
    assert len(d.runs) == 1


QUERIES = st.sampled_from(
    [[1, 5], [1, "stream"], [1, "feed"], [2], [3], [4], [5], [1, 6, {"noreply": True}], b"junk", [9], [1]]
)


@settings(max_examples=examples(60))
@given(st.lists(st.tuples(st.integers(1, 4), QUERIES), max_size=14), st.lists(st.integers(0, 400), max_size=10))
def test_behaviour_is_independent_of_packet_boundaries(frame, responses, queries, cuts):
    """Provided that outcomes arrive at the same point of the byte stream: here, at its end."""
    data = b"".join(frame(token, query) for token, query in queries)
    whole = Driver(frame, responses, max_running=3)
    whole.feed(data)
    cut = Driver(frame, responses, max_running=3)
    late = Driver(frame, responses, max_running=3)
    for low, high in pairwise([0, *sorted(at % (len(data) + 1) for at in cuts), len(data)]):
        cut.feed(data[low:high])
        late.feed_late(data[low:high])
        if low % 2:
            late.process_held()
    late.process_held()
    for driver in (whole, cut, late):
        while driver.runs:
            query = driver.runs.pop(0)
            if query.cursor is None and b"stream" in query.body:
                driver.finish(query, stream(b"1"))
            elif query.cursor is None and b"feed" in query.body:
                driver.finish(query, stream(notes=[1]))
            else:
                driver.finish(query)
    take_responses = whole.take_responses()
    for driver in (cut, late):
        assert driver.take_responses() == take_responses
        assert len(driver.interrupts) == len(whole.interrupts)
        assert driver.session._running == whole.session._running == 0


@settings(max_examples=examples(60))
@given(st.lists(st.tuples(st.integers(1, 3), QUERIES), max_size=20), st.randoms(use_true_random=False))
def test_slots_and_tokens_are_always_released(frame, responses, queries, rng):
    d = Driver(frame, responses, max_running=2)
    for token, query in queries:
        d.send(token, query)
        while d.runs and rng.random() < 0.5:
            end(d, d.runs.pop(rng.randrange(len(d.runs))), rng)
    while d.runs:
        end(d, d.runs.pop(), rng)
    assert d.session._running == 0
    assert not d.session.held
    assert not d.session._noreply
    assert not d.session._waits
    assert all(query.cursor is not None for query in d.session.queries.values())
    d.take_responses()


def end(d, query, rng):
    outcome = rng.choice(["atom", "stream", "feed", "error", "interrupted"])
    if outcome == "error":
        d.fail(query, ReqlUserError("x"))
    elif outcome == "interrupted":
        d.fail(query, Interrupted("x"))
    else:
        d.finish(query, {"atom": ATOM, "stream": stream(b"1"), "feed": stream(notes=[1])}[outcome])


@given(data=st.data())
@settings(max_examples=examples(50))
def test_take_held_returns_the_unprocessed_input(frame, responses, data):
    queries = b"".join(frame(token, [1, "x" * 50 * token]) for token in range(6))
    cuts = sorted(data.draw(st.lists(st.integers(0, len(queries)), max_size=5)))
    chunks = [queries[low:high] for low, high in pairwise([0, *cuts, len(queries)])]
    held = data.draw(st.integers(0, len(chunks)))
    d = Driver(frame, responses)
    for number, chunk in enumerate(chunks):
        d.session.set_held(number >= held)
        d.feed(chunk)
    d.session.set_held(True)
    begun = b"".join(frame(query.token, query.body) for query in d.runs)
    assert begun + d.session.take_held() == queries
    d.session.set_held(False)
    d.send(9, [1, 9])
    assert d.runs[-1].token == 9
