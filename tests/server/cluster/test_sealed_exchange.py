"""The encrypted exchange of peer discovery succeeds only with the shared secret."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.consensus.handshake import AuthenticationFailed, KeyExchange
from rewinddb.server.cluster.join_protocol import LENGTH
from rewinddb.server.cluster.sealed_exchange import ExchangeClient, ExchangeServer, peer_key

KEY = peer_key("correct horse battery staple")


def exchange(client, server, request=b"question", response=b"answer", tamper=lambda part, data: data):
    """Returns the response that the client reads. `tamper` may change each message in transit."""
    hello = server.receive(tamper("greeting", client.hello))
    server.receive(tamper("question", client.encrypt_request(tamper("reply", hello), request)))
    assert server.request == request
    return client.decrypt_response(tamper("answer", server.encrypt_response(response))[LENGTH.size :])


@given(st.binary(), st.binary())
def test_round_trip(request, response):
    assert exchange(ExchangeClient(KeyExchange(KEY)), ExchangeServer(KeyExchange(KEY)), request, response) == response


def test_messages_are_encrypted_with_fresh_keys():
    seen = []
    for _ in range(2):
        exchange(
            ExchangeClient(KeyExchange(KEY)),
            ExchangeServer(KeyExchange(KEY)),
            tamper=lambda part, data: seen.append(data) or data,
        )
    assert len(set(seen)) == 8
    assert not any(word in data for data in seen for word in (b"question", b"answer"))


def test_both_sides_reject_another_secret():
    with pytest.raises(AuthenticationFailed):
        ExchangeServer(KeyExchange(peer_key("another"))).receive(ExchangeClient(KeyExchange(KEY)).hello)
    hello = ExchangeServer(KeyExchange(KEY)).receive(ExchangeClient(KeyExchange(KEY)).hello)
    with pytest.raises(AuthenticationFailed):
        ExchangeClient(KeyExchange(KEY)).encrypt_request(hello, b"question")


@given(st.sampled_from(["greeting", "reply", "question", "answer"]), st.data())
def test_modified_message_is_rejected(part, data):
    def tamper(name, sent):
        if name != part:
            return sent
        at = data.draw(st.integers(LENGTH.size * 8, len(sent) * 8 - 1))  # behind the magic bytes, or the length
        changed = bytearray(sent)
        changed[at // 8] ^= 1 << at % 8
        return bytes(changed)

    with pytest.raises(AuthenticationFailed):
        exchange(ExchangeClient(KeyExchange(KEY)), ExchangeServer(KeyExchange(KEY)), tamper=tamper)


def test_replayed_request_is_rejected():
    client, server = ExchangeClient(KeyExchange(KEY)), ExchangeServer(KeyExchange(KEY))
    request = client.encrypt_request(server.receive(client.hello), b"question")
    again = ExchangeServer(KeyExchange(KEY))
    again.receive(client.hello)
    with pytest.raises(AuthenticationFailed):
        again.receive(request)


@given(st.lists(st.integers(1, 200), max_size=6))
def test_fragmented_request_is_reassembled(cuts):
    client, server = ExchangeClient(KeyExchange(KEY)), ExchangeServer(KeyExchange(KEY))
    hello = b"".join(server.receive(client.hello[low:high]) for low, high in ((0, 5), (5, 40), (40, 99)))
    request = client.encrypt_request(hello, b"question" * 9)
    for low, high in pairwise([0, *sorted(cut for cut in cuts if cut < len(request)), len(request)]):
        assert server.receive(request[low:high]) == b""
    assert server.request == b"question" * 9


def test_oversized_request_is_rejected_by_its_length():
    server = ExchangeServer(KeyExchange(KEY))
    server.receive(ExchangeClient(KeyExchange(KEY)).hello)
    with pytest.raises(AuthenticationFailed):
        server.receive(LENGTH.pack(1 << 30))
