"""Streams of frames that are passed on: nothing is lost, reordered or put inside a frame, however the bytes are cut."""

import struct

from hypothesis import given
from hypothesis import strategies as st

from rewinddb.migration.upstream.streams import QueryFrame, QueryStream, ResponseStream
from tests.migration.upstream.cutting import PLACES, cut

OWN = b"own"
BODIES = st.sampled_from([b"", OWN, b"[2]", b"x" * 30, b"y" * 90])
FRAMES = st.lists(st.tuples(st.integers(0, 2**32), BODIES), max_size=12)


def packed(frames):
    return b"".join(struct.pack("<QI", token, len(body)) + body for token, body in frames)


@given(frames=FRAMES, places=PLACES, limit=st.sampled_from([10, 50, 1000]))
def test_own_queries_are_taken_out_and_all_others_pass(frames, places, limit):
    seen = []
    stream = QueryStream(lambda token, body: body == OWN, lambda token, body, is_whole: seen.append(token), limit)
    done = [part for piece in cut(packed(frames), places) for part in stream.feed(piece)]
    assert [part for part in done if isinstance(part, QueryFrame)] == [frame for frame in frames if frame[1] == OWN]
    passed = b"".join(part for part in done if not isinstance(part, QueryFrame))
    assert passed == packed([frame for frame in frames if frame[1] != OWN])
    assert seen == [token for token, body in frames if body != OWN]


@given(frames=FRAMES, places=PLACES, held=st.integers(0, 12), limit=st.sampled_from([10, 50, 1000]))
def test_held_frames_wait_and_those_that_were_begun_pass(frames, places, held, limit):
    stream = QueryStream(lambda token, body: False, inspected_bytes=limit)
    pieces = cut(packed(frames), places)
    before = b"".join(part for piece in pieces[:held] for part in stream.feed(piece))
    stream.is_held = True
    meanwhile = b"".join(part for piece in pieces[held:] for part in stream.feed(piece))
    passed, size = before + meanwhile, 0
    while size < len(passed):  # whole frames only
        size += 12 + struct.unpack_from("<QI", passed, size)[1]
    assert size == len(passed)
    stream.is_held = False
    assert passed + b"".join(stream.feed(b"")) == packed(frames)


def test_the_order_of_own_and_other_queries_stays():
    frames = [(1, b"a"), (2, OWN), (3, b"b")]
    assert QueryStream(lambda token, body: body == OWN).feed(packed(frames)) == [
        packed(frames[:1]),
        QueryFrame(2, OWN),
        packed(frames[2:]),
    ]


@given(frames=FRAMES, places=PLACES, own=st.sets(st.integers(0, 20)))
def test_own_answers_stand_between_frames(frames, places, own):
    answered = []
    stream = ResponseStream(answered.append)
    sent, put = b"", 0
    for number, piece in enumerate(cut(packed(frames), places)):
        if number in own:
            sent += stream.put(packed([(number, b"mine")]))
            put += 1
        sent += stream.feed(piece)
    found, at = [], 0
    while at < len(sent):
        token, size = struct.unpack_from("<QI", sent, at)
        found.append((token, sent[at + 12 : at + 12 + size]))
        at += 12 + size
    assert [frame for frame in found if frame[1] != b"mine"] == frames
    assert len(found) == len(frames) + put
    assert answered == [token for token, _ in frames]


@given(frames=FRAMES, places=PLACES, begins=st.integers(0, 12), dropped=st.sets(st.integers(0, 3)))
def test_answers_that_are_not_for_the_client_are_left_out(frames, places, begins, dropped):
    frames = [(token % 4, body) for token, body in frames]
    answered = []
    stream = ResponseStream(answered.append)
    pieces = cut(packed(frames), places)
    before = b"".join(map(stream.feed, pieces[:begins]))
    stream.pass_whole()
    stream.dropped |= dropped
    begun = 0  # so many frames had the client at least in part
    size = 0
    while size < len(before):
        size += 12 + len(frames[begun][1])
        begun += 1
    after = b"".join(map(stream.feed, pieces[begins:]))
    kept = frames[:begun] + [frame for frame in frames[begun:] if frame[0] not in dropped]
    assert before + after == packed(kept)
    assert answered == [token for token, _ in frames]
