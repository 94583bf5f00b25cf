"""A worker's pipe and the messages that cross it."""

import json
from pathlib import Path
from queue import SimpleQueue
from typing import Never

import msgspec
import pytest

from rewinddb.server.jobs.messages import (
    Command,
    Progress,
    SimpleRequest,
    WorkerRequest,
    encode_line,
    from_wire,
    message_types,
    to_wire,
)
from rewinddb.server.jobs.pipe import PROGRESS_INTERVAL_S, WorkerPipe


class Taken(Command, tag="taken", frozen=True):
    count: int


class WithPath[ResultT](WorkerRequest[ResultT, Progress, Taken], frozen=True, kw_only=True):
    path: Path


class Read(WithPath[list[int]], tag="read", frozen=True, kw_only=True):
    keys: dict[int, bytes]


class ReadAgain(Read, tag="read_again", frozen=True, kw_only=True):
    pass


class Ping(SimpleRequest[None], tag="ping", frozen=True):
    pass


def test_message_types_are_inherited_through_generic_bases():
    assert message_types(Read) == message_types(ReadAgain) == (list[int], Progress, Taken)
    assert message_types(Ping) == (type(None), Never, Never)


def test_request_round_trips_as_one_line():
    request = Read(path=Path("/data/\udcff\n"), keys={7: b"\0\xff"})
    line = encode_line(request)
    assert line.count(b"\n") == 1
    assert from_wire(json.loads(line), Read) == request


@pytest.mark.parametrize("message_type", [Taken, Never])
def test_message_of_another_type_is_rejected(message_type):
    with pytest.raises(msgspec.ValidationError):
        from_wire({"command": "other", "count": 1}, message_type)


def test_commands_are_read_in_order_or_only_the_latest():
    commands = SimpleQueue()
    for count in (1, 2, 3):
        commands.put(to_wire(Taken(count)))
    pipe = WorkerPipe(print, commands, Taken)
    assert (pipe.next_command(1), pipe.latest_command(1)) == (Taken(1), Taken(3))
    assert (pipe.next_command(0), pipe.latest_command(0)) == (None, None)


def test_progress_reports_are_rate_limited():
    sent, times = [], iter(step * PROGRESS_INTERVAL_S for step in (0, 0.5, 1, 1, 2))
    pipe = WorkerPipe(sent.append, SimpleQueue(), Never, times.__next__)
    pipe.progress("rows", 5, 100)
    pipe.progress("rows", 6, 120)
    pipe.step("log", 1, 3)
    pipe.step("log", 2, 3)
    pipe.step("log", 0, 0)
    assert [(report.what, report.rows, report.bytes, report.percent) for report in sent] == [
        ("rows", 5, 100, None),
        ("log", 0, 0, 33.3),
        ("log", 0, 0, 0.0),
    ]
