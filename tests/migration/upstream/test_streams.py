"""Relayed streams lose nothing, keep their order and never split a frame, however the bytes are chunked."""

import struct

from hypothesis import given
from hypothesis import strategies as st

from rewinddb.migration.upstream.streams import QueryFrame, QueryStream, ResponseStream
from tests.migration.upstream.cutting import OFFSETS, cut

OWN = b"own"
BODIES = st.sampled_from([b"", OWN, b"[2]", b"x" * 30, b"y" * 90])
FRAMES = st.lists(st.tuples(st.integers(0, 2**32), BODIES), max_size=12)


def packed(frames):
    return b"".join(struct.pack("<QI", token, len(body)) + body for token, body in frames)


@given(frames=FRAMES, offsets=OFFSETS, limit=st.sampled_from([10, 50, 1000]))
def test_intercepted_queries_are_removed_and_others_forwarded(frames, offsets, limit):
    seen = []
    stream = QueryStream(lambda token, body: body == OWN, lambda token, body, is_whole: seen.append(token), limit)
    done = [part for chunk in cut(packed(frames), offsets) for part in stream.feed(chunk)]
    assert [part for part in done if isinstance(part, QueryFrame)] == [frame for frame in frames if frame[1] == OWN]
    passed = b"".join(part for part in done if not isinstance(part, QueryFrame))
    assert passed == packed([frame for frame in frames if frame[1] != OWN])
    assert seen == [token for token, body in frames if body != OWN]


@given(frames=FRAMES, offsets=OFFSETS, held=st.integers(0, 12), limit=st.sampled_from([10, 50, 1000]))
def test_held_frames_wait_and_started_ones_complete(frames, offsets, held, limit):
    stream = QueryStream(lambda token, body: False, inspected_bytes=limit)
    chunks = cut(packed(frames), offsets)
    before = b"".join(part for chunk in chunks[:held] for part in stream.feed(chunk))
    stream.is_held = True
    meanwhile = b"".join(part for chunk in chunks[held:] for part in stream.feed(chunk))
    passed, size = before + meanwhile, 0
    while size < len(passed):  # whole frames only
        size += 12 + struct.unpack_from("<QI", passed, size)[1]
    assert size == len(passed)
    stream.is_held = False
    assert passed + b"".join(stream.feed(b"")) == packed(frames)


def test_order_of_intercepted_and_forwarded_queries_is_kept():
    frames = [(1, b"a"), (2, OWN), (3, b"b")]
    assert QueryStream(lambda token, body: body == OWN).feed(packed(frames)) == [
        packed(frames[:1]),
        QueryFrame(2, OWN),
        packed(frames[2:]),
    ]


@given(frames=FRAMES, offsets=OFFSETS, own=st.sets(st.integers(0, 20)))
def test_local_responses_are_inserted_between_frames(frames, offsets, own):
    answered = []
    stream = ResponseStream(answered.append)
    sent, put = b"", 0
    for number, chunk in enumerate(cut(packed(frames), offsets)):
        if number in own:
            sent += stream.put(packed([(number, b"mine")]))
            put += 1
        sent += stream.feed(chunk)
    found, at = [], 0
    while at < len(sent):
        token, size = struct.unpack_from("<QI", sent, at)
        found.append((token, sent[at + 12 : at + 12 + size]))
        at += 12 + size
    assert [frame for frame in found if frame[1] != b"mine"] == frames
    assert len(found) == len(frames) + put
    assert answered == [token for token, _ in frames]


@given(frames=FRAMES, offsets=OFFSETS, begins=st.integers(0, 12), dropped=st.sets(st.integers(0, 3)))
def test_dropped_responses_are_discarded(frames, offsets, begins, dropped):
    frames = [(token % 4, body) for token, body in frames]
    answered = []
    stream = ResponseStream(answered.append)
    chunks = cut(packed(frames), offsets)
    before = b"".join(map(stream.feed, chunks[:begins]))
    stream.pass_whole()
    stream.dropped |= dropped
    begun = 0  # the frames that the client had received at least in part
    size = 0
    while size < len(before):
        size += 12 + len(frames[begun][1])
        begun += 1
    after = b"".join(map(stream.feed, chunks[begins:]))
    kept = frames[:begun] + [frame for frame in frames[begun:] if frame[0] not in dropped]
    assert before + after == packed(kept)
    assert answered == [token for token, _ in frames]
