"""The run option `at` on a server with a vault."""

import pytest
from rethinkdb import r
from twisted.internet.defer import maybeDeferred

from rewinddb.history.time_travel.cache import TimeTravelCache
from rewinddb.model.errors import ReqlOpFailedError

T = r.table("t")


@pytest.fixture
def source(world):
    """Prices that a query sets to 0, in a vault and the log."""
    cache = TimeTravelCache(
        world.service.history,
        folder=world.folder.path / "backup",
        fibers=world.fibers,
        in_thread=maybeDeferred,
        now_s=world.clock.seconds,
        now_ms=lambda: world.now_ms,
    )
    world.past_data = cache.data
    world.ask(r.table_create("t"))
    world.ask(T.index_create("price"))
    world.ask(T.insert([{"id": at, "price": at % 7} for at in range(900)]))
    world.add_vault()
    assert world.do("backups")["state"] == "successful"
    world.then = f"index:{world.log.applied_index}"
    world.ask(T.update({"price": 0}))
    world.shipped()
    yield world
    cache.close_all()
    assert not list((world.folder.path / "backup").glob("past-*"))


@pytest.mark.slow
def test_query_reads_past_rows_and_indexes(source):
    by_price = T.get_all(3, index="price").count()
    assert (source.ask(by_price), source.ask(by_price, at=source.then)) == (0, 129)
    assert source.ask(T.get(5)["price"], at=source.then) == 5
    source.turn()
    assert source.ask(T.get(5)["price"], at=r.epoch_time(source.now_ms / 1000)) == 0
    with pytest.raises(ReqlOpFailedError, match=r"Table `test\.t` does not exist"):
        source.ask(T.count(), at="index:1")


@pytest.mark.slow
def test_now_is_the_time_of_the_target(source):
    then_s, now = source.now_ms / 1000, T.limit(1).map(lambda row: r.now().to_epoch_time())[0]
    source.ask(T.get(1).delete())
    written = f"index:{source.log.applied_index}"
    source.turn(step_s=100)
    assert source.ask(now, at=r.epoch_time(then_s + 40)) == pytest.approx(then_s + 40, abs=0.001)
    assert source.ask(now, at=written) == pytest.approx(then_s, abs=1)
    assert then_s + 100 <= source.ask(now, at="latest") <= source.now_ms / 1000


@pytest.mark.slow
def test_past_is_read_only(source):
    with pytest.raises(ReqlOpFailedError, match="read-only"):
        source.ask(T.delete(), at=source.then)
    assert source.ask(T.count()) == source.ask(T.count(), at=source.then) == 900
