"""Logging does not wait for its destination."""

import logging
import threading

import pytest

from rewinddb.server.host import log_writer
from rewinddb.server.host.log_output import TextFormatter
from rewinddb.server.host.log_writer import MAX_QUEUED_BYTES, STALLED, BackgroundHandler


class Destination(logging.Handler):
    """Blocks until `is_read` is set."""

    def __init__(self):
        super().__init__()
        self.lines, self.is_read = [], threading.Event()
        self.setFormatter(TextFormatter())

    def emit(self, record):
        self.is_read.wait()
        self.lines.append(self.format(record).partition(": ")[2])


@pytest.fixture
def log():
    log = logging.Logger("test")
    log.addHandler(BackgroundHandler(destination := Destination()))
    yield log
    destination.is_read.set()


def read(log):
    destination = log.handlers[0].target
    destination.is_read.set()
    assert log_writer.flush(60)
    return destination.lines


def test_lines_beyond_the_limit_are_dropped_and_counted_in_their_place(log):
    for number in range(100):
        log.info("%d %s", number, "x" * (MAX_QUEUED_BYTES // 10))
    log.info("short, but after the gap has begun")
    assert (log.handlers[0].problem, log_writer.flush(0)) == (STALLED, False)
    *kept, notice = read(log)
    assert [line.split()[0] for line in kept] == [str(number) for number in range(9)]
    assert notice.startswith("dropped 92 log lines")
    log.info("again")
    assert (read(log)[-1], log.handlers[0].problem) == ("again", None)


def test_record_shows_its_arguments_and_traceback_as_of_the_call(log):
    values = [1]
    try:
        raise ValueError("broken")
    except ValueError:
        log.exception("100%% of %s", values, extra={"table": "t"})
    values.append(2)
    [line] = read(log)
    assert line.startswith("100% of [1] table=t\n") and line.endswith("ValueError: broken")


def test_file_that_cannot_be_opened_is_a_problem_until_it_can(tmp_path):
    log, file = logging.Logger("test"), tmp_path / "absent" / "log"
    log.addHandler(handler := BackgroundHandler(logging.FileHandler(file, delay=True)))
    log.info("lost")
    assert log_writer.flush(60) and "No such file" in handler.problem
    file.parent.mkdir()
    log.info("kept")
    assert log_writer.flush(60) and (handler.problem, file.read_text()) == (None, "kept\n")
    handler.target.close()
