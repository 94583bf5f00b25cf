"""Servers that know the same secret understand each other, and nobody else is told anything."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.server.cluster.join_protocol import HEAD
from rewinddb.server.cluster.sealed_exchange import ExchangeClient, ExchangeServer, PeerAuthFailed, peer_key

KEY = peer_key("correct horse battery staple")


def exchange(caller, called, question=b"question", answer=b"answer", spoil=lambda part, data: data):
    """What the caller is told. spoil: changes what is on its way."""
    greeting = called.receive(spoil("greeting", caller.greeting))
    called.receive(spoil("question", caller.question(spoil("reply", greeting), question)))
    assert called.question == question
    return caller.answer(spoil("answer", called.answer(answer))[HEAD.size :])


@given(st.binary(), st.binary())
def test_both_sides_read_what_the_other_one_said(question, answer):
    assert exchange(ExchangeClient(KEY), ExchangeServer(KEY), question, answer) == answer


def test_nothing_is_sent_in_clear_or_twice():
    seen = []
    for _ in range(2):
        exchange(ExchangeClient(KEY), ExchangeServer(KEY), spoil=lambda part, data: seen.append(data) or data)
    assert len(set(seen)) == 8
    assert not any(word in data for data in seen for word in (b"question", b"answer"))


def test_another_secret_is_noticed_by_both():
    with pytest.raises(PeerAuthFailed):
        ExchangeServer(peer_key("another")).receive(ExchangeClient(KEY).greeting)
    greeting = ExchangeServer(KEY).receive(ExchangeClient(KEY).greeting)
    with pytest.raises(PeerAuthFailed):
        ExchangeClient(KEY).question(greeting, b"question")


@given(st.sampled_from(["greeting", "reply", "question", "answer"]), st.data())
def test_a_changed_bit_is_noticed(part, data):
    def spoil(name, sent):
        if name != part:
            return sent
        at = data.draw(st.integers(HEAD.size * 8, len(sent) * 8 - 1))  # behind the magic bytes, or the length
        changed = bytearray(sent)
        changed[at // 8] ^= 1 << at % 8
        return bytes(changed)

    with pytest.raises(PeerAuthFailed):
        exchange(ExchangeClient(KEY), ExchangeServer(KEY), spoil=spoil)


def test_a_recorded_question_is_worth_nothing():
    caller, called = ExchangeClient(KEY), ExchangeServer(KEY)
    question = caller.question(called.receive(caller.greeting), b"question")
    again = ExchangeServer(KEY)
    again.receive(caller.greeting)
    with pytest.raises(PeerAuthFailed):
        again.receive(question)


@given(st.lists(st.integers(1, 200), max_size=6))
def test_a_question_is_taken_in_whatever_parts_it_comes(cuts):
    caller, called = ExchangeClient(KEY), ExchangeServer(KEY)
    greeting = b"".join(called.receive(caller.greeting[low:high]) for low, high in ((0, 5), (5, 40), (40, 99)))
    question = caller.question(greeting, b"question" * 9)
    for low, high in pairwise([0, *sorted(cut for cut in cuts if cut < len(question)), len(question)]):
        assert called.receive(question[low:high]) == b""
    assert called.question == b"question" * 9


def test_what_is_too_long_is_refused_before_it_comes():
    called = ExchangeServer(KEY)
    called.receive(ExchangeClient(KEY).greeting)
    with pytest.raises(PeerAuthFailed):
        called.receive(HEAD.pack(1 << 30))
