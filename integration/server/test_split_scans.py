"""Parallel scans across the server and its readers."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError, ReqlOpIndeterminateError

from integration.kit.readers import DEADLINE_S, wait_for_readers
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.not_deployed("it is about the reader processes of one server")

ROWS = r.table("rows")
CACHE = ("--cache-bytes", "400000000")
COUNT = 40_000
SLOW = ROWS.sum(lambda row: r.range(row["n"] + 40).map(lambda x: x * x % 7).sum())  # some seconds
SLOW_SUM = sum(sum(x * x % 7 for x in range(number % 10 + 40)) for number in range(COUNT))


def processor_s(pid):
    times = psutil.Process(pid).cpu_times()
    return times.user + times.system


def fill(conn):
    r.table_create("rows").run(conn)
    for begin in range(0, COUNT, 10_000):
        rows = r.range(begin, begin + 10_000).map({"id": r.row, "n": r.row % 10, "f": r.row * 0.1})
        ROWS.insert(rows, durability="soft").run(conn)


@pytest.mark.own_placement
@pytest.mark.parametrize("count", [1, 3])
def test_all_processes_work_on_one_scan(start, count):
    server = start("--readers", str(count), *CACHE)
    pids = [server.pid, *(row["pid"] for row in wait_for_readers(server, count))]
    with server.connect() as conn:
        fill(conn)
        assert ROWS.filter(r.row["n"] > 3).count().run(conn) == COUNT * 6 // 10
        assert ROWS.sum("f").run(conn) == sum(number * 0.1 for number in range(COUNT))
        assert ROWS.group("n").count().run(conn) == dict.fromkeys(range(10), COUNT // 10)
        assert [row["id"] for row in ROWS.order_by(r.desc("n"), "f").limit(3).run(conn)] == [9, 19, 29]
        assert ROWS["f"].reduce(lambda one, other: one - other).run(conn) == -sum(
            number * 0.1 for number in range(COUNT)
        )
        assert [row["id"] for row in ROWS.filter(r.row["f"] > COUNT * 0.1 - 0.25).run(conn)] == [COUNT - 2, COUNT - 1]
        assert len(ROWS.pluck("id", "n").order_by(r.desc("n"), "id").run(conn)) == COUNT
        ROWS.index_create("n").run(conn)
        ROWS.index_wait("n").run(conn)
        assert ROWS.between(3, 7, index="n").sum("id").run(conn) == sum(x for x in range(COUNT) if 3 <= x % 10 < 7)
        assert ROWS.get_all(3, 5, index="n").max("id").run(conn)["id"] == COUNT - 5
        spent, until = [0.0, 1.0], time.monotonic() + DEADLINE_S
        while min(spent) < max(spent) / 4:  # a process that just declined a part sits out the next query
            assert time.monotonic() < until, spent
            before = [processor_s(pid) for pid in pids]
            with server.connect() as new:  # after a stall, `conn` is in the scan reader, which only the server helps
                assert SLOW.run(new) == SLOW_SUM
            spent = [processor_s(pid) - begin for pid, begin in zip(pids, before, strict=True)]


@pytest.mark.own_placement
def test_scan_survives_a_killed_reader(start):
    server = start("--readers", "1", *CACHE)
    pid = wait_for_readers(server, 1)[0]["pid"]
    with server.connect() as conn:
        fill(conn)
    drivers = [server.connect() for _ in range(3)]
    with ThreadPoolExecutor() as threads:
        sums = [threads.submit(SLOW.run, driver) for driver in drivers]
        time.sleep(0.5)  # the results must be right whenever it is killed
        os.kill(pid, signal.SIGKILL)
        errors = [answer.exception(DEADLINE_S) for answer in sums]
    assert {answer.result() for answer, error in zip(sums, errors, strict=True) if error is None} == {SLOW_SUM}
    assert {type(error) for error in errors if error is not None} <= {
        ReqlDriverError
    }  # connections of the killed reader


def test_killed_query_stops_in_all_processes(start):
    server = start("--readers", "1", *CACHE)
    pids = [server.pid, wait_for_readers(server, 1)[0]["pid"]]
    jobs = r.db("rethinkdb").table("jobs")
    with server.connect() as conn, server.connect() as other, ThreadPoolExecutor() as threads:
        fill(conn)
        answer = threads.submit(ROWS.sum(lambda row: r.range(row["n"] + 10_000).sum()).run, conn)
        ours = wait_until(
            lambda: [job for job in jobs.run(other) if "range" in job["info"].get("query", "")], "the job"
        )
        assert len(ours) == 1
        assert jobs.get(ours[0]["id"]).delete().run(other)["deleted"] == 1
        with pytest.raises(ReqlOpIndeterminateError):
            answer.result(DEADLINE_S)

        def is_idle():
            before = [processor_s(pid) for pid in pids]
            time.sleep(1.0)
            return max(processor_s(pid) - begin for pid, begin in zip(pids, before, strict=True)) < 0.1

        wait_until(is_idle, "an idle second in all processes", 30)  # the query itself would run longer
