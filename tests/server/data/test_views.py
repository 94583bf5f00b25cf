"""Named snapshots in `rethinkdb.views`."""

import pytest

from rewinddb.model.errors import ReqlOpFailedError, ReqlResourceLimitError
from rewinddb.model.log.effect import PUT_ROW, Kind, encode
from rewinddb.server.data.views import MAX_VIEWS, VIEW_IDLE_TIMEOUT_S, Views
from rewinddb.storage.machine import Machine
from tests.memory_engine import MemoryEngine


class Now:
    def __init__(self):
        self.s = 1000.0

    def __call__(self):
        return self.s


@pytest.fixture
def machine():
    machine = Machine(MemoryEngine())
    effects = [(Kind.CREATE_DATABASE, "d", "db"), (Kind.CREATE_TABLE, 1, "t", "d", "table", "id", {})]
    machine.apply([(1, encode([*effects, (PUT_ROW, 1, b"a", b"1")], 0))])
    return machine


@pytest.fixture
def now():
    return Now()


@pytest.fixture
def views(machine, now):
    return Views(machine.store.view, now, lambda: 1_800_000_000.0)


def test_view_is_unaffected_by_later_writes(machine, views):
    views.open("v", "ann")
    machine.apply([(2, encode([(PUT_ROW, 1, b"a", b"2"), (Kind.DROP_DATABASE, "d")], 0))])
    data = views.data("v")
    assert (data.get(1, b"a"), data.count(1), list(data.catalog.databases)) == (b"1", 1, ["db"])
    assert data.scan_rows(1, None, None, 10) == ([b"1"], b"")
    assert data.applied_index == 1
    assert not machine.catalog.tables


def test_view_is_read_only(views):
    views.open("v", "ann")
    writer = views.data("v").writer
    for attempt in (lambda: writer.writing(1, None), lambda: writer.change_catalog(None)):
        with pytest.raises(ReqlOpFailedError):
            attempt()


def test_closed_view_does_not_exist(views):
    views.open("v", "ann")
    views.close("v")
    views.close("v")
    with pytest.raises(ReqlOpFailedError, match="View `v` does not exist"):
        views.data("v")
    assert views.rows() == []


def test_query_fails_once_its_view_is_closed_even_if_the_id_is_reused(views):
    views.open("v", "ann")
    data = views.data("v")
    views.close("v")
    views.open("v", "ann")
    for read in (lambda: data.get(1, b"a"), lambda: data.get_many(1, [b"a"]), lambda: data.scan_rows(1, None, None, 1)):
        with pytest.raises(ReqlOpFailedError, match="`v`"):
            read()


def test_view_limit(views):
    for number in range(16):
        views.open(number, "greedy")
    with pytest.raises(ReqlResourceLimitError, match="16 of them of the user `greedy`"):
        views.open("one more", "greedy")
    views.close(0)
    views.open("one more", "greedy")
    for user in ("ann", "admin"):
        views.open(user, user)
    assert 16 < len(views.rows()) < MAX_VIEWS


def test_idle_view_is_closed(views, now):
    views.open("used", "ann")
    views.open("idle", "ann")
    data = views.data("used")
    now.s += VIEW_IDLE_TIMEOUT_S
    data.scan_rows(1, None, None, 10)
    now.s += 1
    views.drop_idle()
    assert [row["id"] for row in views.rows()] == ["used"]


def test_rows_show_log_index_and_wall_clock_times(views, now):
    views.open("v", "ann")
    now.s += 5
    views.data("v")
    (row,) = views.rows()
    assert (row["id"], row["log_index"], row["opened"]["epoch_time"]) == ("v", 1, 1_800_000_000)
    assert row["last_read"]["epoch_time"] == 1_800_000_005


def test_error_says_why_a_view_is_gone(views, now):
    views.open("idle", "ann")
    now.s += VIEW_IDLE_TIMEOUT_S + 1
    views.open("deleted", "ann")
    views.close("deleted")
    views.open("erased", "ann")
    in_use = views.data("erased")
    views.close_all("an erasure")
    for view_id, why in {"idle": "not read for 600 seconds", "deleted": "was deleted", "erased": "an erasure"}.items():
        with pytest.raises(ReqlOpFailedError, match=why):
            views.data(view_id)
    with pytest.raises(ReqlOpFailedError, match="an erasure"):
        in_use.get(1, b"a")
