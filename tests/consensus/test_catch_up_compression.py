"""The log of a lagging member arrives unchanged, and is compressed only for a member that can read that."""

import random
from compression import zstd

import pytest

from rewinddb.consensus import catch_up_compression
from rewinddb.consensus.catch_up_compression import MAX_MESSAGE_BYTES, CatchUpCompressor, decompress
from rewinddb.consensus.link_protocol import Channel, LinkBroken
from tests.consensus.peer_kit import Servers, append, behind


def test_only_the_backlog_of_a_member_is_compressed():
    servers = Servers()
    servers.open()
    sent = [behind(1, 200_000), behind(2, 10), behind(3, 200_000), append(1, 2, 200_000, 4)]
    servers.links[1].send(sent)
    servers.wires.let_pass()
    assert servers.ears[2].messages == sent
    assert servers.links[1]._links[2].connection.sent_bytes // 200_000 == 1


def test_budget_is_renewed_each_second(monkeypatch):
    monkeypatch.setattr(catch_up_compression, "MAX_BYTES_PER_S", 20_000)
    compressor = CatchUpCompressor()
    channels = [compressor.frame(bytes(10_000), now_s)[0] for now_s in (5.0, 5.1, 5.9, 6.0)]
    assert [channel is Channel.COMPRESSED_RAFT for channel in channels] == [True, True, False, True]


def test_incompressible_and_very_large_messages_are_sent_unchanged():
    for message in (random.Random(1).randbytes(10_000), bytes(MAX_MESSAGE_BYTES + 1)):
        assert CatchUpCompressor().frame(message, 0.0) == (Channel.RAFT, message)


def test_invalid_frames_break_the_link():
    without_size = zstd.compress(b"abc", options={zstd.CompressionParameter.content_size_flag: 0})
    too_large = zstd.compress(bytes(MAX_MESSAGE_BYTES + 1))
    for payload in (b"", b"garbage", zstd.compress(bytes(10_000))[:-1], without_size, too_large):
        with pytest.raises(LinkBroken):
            decompress(payload)
