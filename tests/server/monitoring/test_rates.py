"""Per-second rates, and the attribution of disk I/O to tables."""

from hypothesis import given
from hypothesis import strategies as st

from rewinddb.server.monitoring.rates import TrafficTotals


class Machine:
    """A fake clock and fake disk counters."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.disk = (0, 0)

    def totals(self) -> TrafficTotals:
        return TrafficTotals(lambda: self.now_s, lambda: self.disk)


def test_rates_cover_the_last_second() -> None:
    machine = Machine()
    totals = machine.totals()
    traffic = totals.traffic(7)
    traffic.read += 10
    traffic.written += 4
    machine.now_s = 2.0
    totals.tick(30, {7})
    rates = totals.rates(7)
    assert (totals.queries_per_s, rates.read_per_s, rates.written_per_s) == (15.0, 5.0, 2.0)
    machine.now_s = 3.0
    totals.tick(30, {7})
    assert (totals.queries_per_s, rates.read_per_s, rates.read) == (0.0, 0.0, 10)


def test_dropped_table_is_forgotten() -> None:
    machine = Machine()
    totals = machine.totals()
    totals.traffic(7).read += 1
    machine.now_s = 1.0
    totals.tick(0, set())
    assert totals.rates(7).read == 0
    assert totals.all() == []


@given(st.lists(st.tuples(st.integers(0, 50), st.integers(0, 50)), min_size=1, max_size=5), st.integers(0, 10**9))
def test_disk_bytes_are_attributed_by_rows(rows: list[tuple[int, int]], spent: int) -> None:
    machine = Machine()
    totals = machine.totals()
    for table_id, (read, written) in enumerate(rows):
        traffic = totals.traffic(table_id)
        traffic.read += read
        traffic.written += written
    machine.now_s, machine.disk = 1.0, (spent, 2 * spent)
    totals.tick(0, range(len(rows)))
    tables = totals.all()
    assert abs(sum(table.disk_read for table in tables) - (spent if any(read for read, _ in rows) else 0)) < 1
    assert abs(sum(table.disk_written for table in tables) - (2 * spent if any(n for _, n in rows) else 0)) < 1


def test_zero_interval_is_ignored() -> None:
    totals = Machine().totals()
    totals.tick(5, set())
    assert totals.queries_per_s == 0.0
