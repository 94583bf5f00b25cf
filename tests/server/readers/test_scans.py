"""Forwarding of long scans to the scan reader."""

import itertools
from contextlib import suppress

import pytest
from rethinkdb import r

from rewinddb.model.errors import NotLeader, ReqlCompileError
from rewinddb.reql.context.responses import ATOM, Response
from rewinddb.server.readers.evaluator import ReaderEvaluator
from rewinddb.server.readers.query_routing import needs_server
from rewinddb.server.readers.scans import ServerEvaluator, is_divisible
from tests.reql.conftest import SmallWorld

TABLE = r.table("t")


class Scanner:
    """A scan reader that answers every query with its own name, unless it is lagging."""

    def __init__(self):
        self.forwarder = self
        self.is_behind = False
        self.asked = 0

    def forward(self, member, body, context):
        self.asked += 1
        if self.is_behind:
            raise NotLeader("behind")
        return Response(ATOM, [b'"scanner"'])


def test_long_scan_runs_in_the_scan_reader():
    world, scanner, there = SmallWorld(), Scanner(), []
    world.evaluator = ServerEvaluator(world, lambda: there[0] if there else None, list, lambda: False)
    world.evaluator.cpu_time_s = itertools.count(0, 0.002).__next__  # each chunk of rows takes two milliseconds
    world.make_table("t", [{"id": number} for number in range(2000)])
    world.make_table("small", [{"id": 1}])
    for query, value in ((TABLE.sum("id"), 1999000), (r.table("small").sum("id"), 1)):
        assert world.run(query) == value
    there.append(scanner)
    assert world.run(TABLE.sum("id")) == "scanner"
    assert world.run(r.table("small").sum("id")) == 1
    scanner.is_behind = True
    assert world.run(TABLE.sum("id")) == 1999000
    assert scanner.asked == 2
    assert world.run(r.table("small").update({"sum": TABLE.sum("id")}, non_atomic=True))["replaced"] == 1
    assert scanner.asked == 2  # a query that writes is not forwarded


def test_reader_forwards_long_scans_if_there_is_a_scan_reader():
    world = SmallWorld()
    world.make_table("t", [{"id": number} for number in range(2000)])
    for forwards_scans in (False, True):
        world.evaluator = ReaderEvaluator(world, world.data, lambda: None, forwards_scans, list)
        world.evaluator.cpu_time_s = lambda: 0.0
        assert world.run(TABLE.sum("id")) == 1999000
        world.evaluator.cpu_time_s = itertools.count(0, 0.002).__next__
        assert len(world.run(TABLE.filter(r.row["id"] >= 0))) == 2000  # streamed in batches
        if forwards_scans:
            with pytest.raises(NotLeader):
                world.run(TABLE.sum("id"))
        else:
            assert world.run(TABLE.sum("id")) == 1999000


@pytest.mark.parametrize("raw", [[], [[]], [[1]], [{}, [1]], [43, [[[43], [1]]]], [43, {}], 5, None])
def test_malformed_term_is_left_to_the_compiler(raw):
    assert not needs_server(raw, {})
    is_divisible(raw, {})
    world = SmallWorld()
    world.evaluator = ServerEvaluator(world, lambda: None, list, lambda: False)
    with suppress(ReqlCompileError):
        world.run(raw)
