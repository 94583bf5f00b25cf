"""Queries are classified by their terms, whatever their data look like."""

from types import SimpleNamespace

import pytest

from rewinddb.migration.upstream.upstream_connection import UpstreamConnection

TABLE = b'[15,["t"]]'


@pytest.mark.parametrize(
    ("body", "is_feed", "is_awaited"),
    [
        (b"[1,[152,[%s]],{}]" % TABLE, True, False),
        (b"[ 1, [ 152 , [%s]], {}]" % TABLE, True, False),
        (b'[1,[56,[%s,{"colour":[2,[152,251,152]]}]],{}]' % TABLE, False, True),
        (b'[1,[56,[%s,{"colour":[2,[152,251,152]]}]],{"noreply":true}]' % TABLE, False, True),
        (b'[1,[56,[%s,{"text":"[152,"}]],{}]' % TABLE, False, True),
        (b"[ 1, [56, [%s, {}]], {}]" % TABLE, False, True),
        (b"[1,[16,[%s,[1,[[152,[56]]]]]],{}]" % TABLE, False, False),
        (b"[1,[64,[[152,[%s]],[56,[%s,{}]]]],{}]" % (TABLE, TABLE), True, True),
    ],
)
def test_feeds_are_ended_and_writes_are_awaited(body, is_feed, is_awaited):
    side = UpstreamConnection(SimpleNamespace(server_connected=lambda transport: None))
    side.connection_made(SimpleNamespace(write=lambda data: None))
    side.note_forwarded(1, body)
    side.await_writes()
    assert (1 in side.feeds, side.has_writes) == (is_feed, is_awaited)
