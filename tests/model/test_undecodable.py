"""Invalid external bytes raise a RewindDB error, whichever exception msgspec raises."""

import msgspec
import pytest

from rewinddb.backup.images.blocks import BlockContent
from rewinddb.backup.vaults.format.manifest import ImageBlock, decode
from rewinddb.consensus.link_protocol import LinkBroken
from rewinddb.consensus.messages import BadMessage, Snapshot, decode_conf_change, decode_message
from rewinddb.consensus.snapshot_transfer import decode_transfer_message
from rewinddb.model.errors import Corrupt, UnfitArchive
from rewinddb.model.log.effect import decode as decode_batch
from rewinddb.model.log.effect import time_of
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.server.cluster.join_protocol import JoinRefused, ReceivedJoinRequest
from rewinddb.server.cluster.snapshot_files import decode_snapshot_header

TEXT = b"\xa1\x80"  # a one-byte string that is not UTF-8
DEEP = b"\x91" * 100_000
STRANGE = [TEXT, b"\x99" + TEXT * 9, b"\x99\x00" + TEXT * 8, b"\x93\x01\x01" + TEXT, DEEP, b"\x93\x01\x01" + DEEP, b""]


@pytest.mark.parametrize("data", STRANGE, ids=range(len(STRANGE)))
@pytest.mark.parametrize(
    ("read", "error"),
    [
        (lambda data: BlockContent(ImageBlock("block", 1, 1, 1, ""), None, data).rows(), UnfitArchive),
        (lambda data: decode(data, "manifest"), UnfitArchive),
        (decode_message, BadMessage),
        (lambda data: decode_conf_change(data + b"\xc1"), BadMessage),
        (decode_transfer_message, LinkBroken),
        (decode_batch, Corrupt),
        (lambda data: time_of(data + b"\xc1"), Corrupt),
        (lambda data: ReceivedJoinRequest(data, bytes(32)), JoinRefused),
        (lambda data: decode_snapshot_header(Snapshot(index=1, raft_term=1, data=data)), Corrupt),
    ],
)
def test_invalid_bytes_raise_documented_error(read, error, data):
    with pytest.raises(error):
        read(data)


@pytest.mark.slow
def test_undecodable_covers_msgspec_errors():
    for decode_json in (False, True):
        decoder = (msgspec.json if decode_json else msgspec.msgpack).Decoder()
        for data in (b'"\x80"', b"[" * 100_000, b"{") if decode_json else (TEXT, DEEP, b"\xc1"):
            with pytest.raises(UNDECODABLE):
                decoder.decode(data)
