"""Servers whose system clocks jump, drift and stand still."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from rethinkdb import errors, r

from integration.kit.faults.own_clock import OwnClock
from integration.kit.vaults import SYSTEM, add_vault, done, shipped, vault
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.needs("cc")

DAY_S = 86_400
ROW = r.table("t").get(1)


@pytest.fixture
def clock(tmp_path):
    return OwnClock(tmp_path)


@pytest.fixture
def server(clock, tmp_path):
    server = clock.server(tmp_path / "data")
    yield server
    server.kill()


@pytest.fixture
def conn(server):
    with server.connect() as conn:
        r.table_create("t").run(conn)
        yield conn


def say(conn, text):
    r.table("t").insert({"id": 1, "v": text}, conflict="replace").run(conn)


def alarms(conn):
    return [issue["type"] for issue in SYSTEM.table("current_issues").run(conn)]


@pytest.mark.parametrize(("leap_s", "has_vault"), [(DAY_S, True), (DAY_S, False), (2, False), (-DAY_S, True)])
def test_targets_are_correct_after_clock_jump(clock, tmp_path, conn, leap_s, has_vault):
    """`at`, restore, history and diff agree, whatever the clock did."""
    if has_vault:
        add_vault(conn, (tmp_path / "vault").as_uri())
    say(conn, "before")
    time.sleep(1.1)
    clock.set(leap_s)
    time.sleep(1.1)
    say(conn, "meanwhile")
    time.sleep(0.1)  # the log's time follows a clock that is ahead by two seconds a little
    began = datetime.now(UTC)
    time.sleep(1.1)
    clock.set(0)
    say(conn, "after")
    time.sleep(1.1)
    target = datetime.now(UTC)
    time.sleep(1.1)
    say(conn, "late")
    if has_vault:
        shipped(conn)
    assert ROW["v"].run(conn, at=r.iso8601(began.isoformat())) == "meanwhile"
    assert ROW["v"].run(conn, at=r.iso8601(target.isoformat())) == "after"
    request = {"to": target.isoformat(), "table": "test.t", "as": {"test.t": "test.then"}, "wait": True}
    assert SYSTEM.table("restores").insert(request).run(conn)["errors"] == 0
    assert r.table("then").get(1)["v"].run(conn) == "after"
    versions = SYSTEM.table("history").get(["test", "t", 1])["versions"].run(conn)
    times = [datetime.fromisoformat(version["time"]) for version in versions]
    assert times == sorted(times) and abs(times[-1] - target) < timedelta(seconds=30)


def test_archiving_and_schedules_continue_after_backward_jump(clock, tmp_path, server, conn):
    add_vault(conn, (tmp_path / "vault").as_uri())
    shipped(conn)
    clock.set(-600)
    wait_until(lambda: "clock_leap" in alarms(conn))
    say(conn, "after")
    written = SYSTEM.table("recovery_targets").get("latest")["log_index"].run(conn)
    wait_until(lambda: vault(conn)["shipped_index"] >= written)
    SYSTEM.table("backup_schedules").insert({"name": "often", "cron": "* * * * *"}).run(conn)
    wait_until(lambda: SYSTEM.table("backups").filter({"schedule": "often", "state": "successful"}).count().run(conn))
    assert server.stop() == 0


def test_forward_jump_expires_nothing(clock, tmp_path, conn):
    add_vault(conn, (tmp_path / "vault").as_uri(), retention={"keep_days": 2, "window_days": 2})
    for text in "abc":
        say(conn, text)
        done(conn)
    images = {image.name for image in (tmp_path / "vault/images").iterdir()}
    clock.set(30 * DAY_S)
    wait_until(lambda: "clock_leap" in alarms(conn))
    done(conn)
    done(conn, "backup_tasks", task="expire")
    assert images < {image.name for image in (tmp_path / "vault/images").iterdir()}


def test_clock_step_expires_no_row_early(clock, conn):
    rows = r.table("t")
    r.expr([rows.index_create("at"), rows.config().update({"expiry": {"index": "at"}})]).run(conn)
    due = rows.insert({"id": "later", "at": r.now() + DAY_S}, return_changes=True)["changes"][0]["new_val"]["at"].run(
        conn
    )
    clock.set(2 * DAY_S)
    wait_until(lambda: "clock_leap" in alarms(conn))
    clock.set(2 * DAY_S + 601, uptime_s=601)  # long enough for the log clock to follow
    wait_until(lambda: r.now().run(conn) > due)
    rows.insert({"id": "past", "at": r.epoch_time(1)}).run(conn)
    wait_until(lambda: rows.get("past").eq(None).run(conn))
    assert rows.count().run(conn) == 1


def test_restart_during_jump(clock, tmp_path, server, conn):
    say(conn, "before")
    clock.set(DAY_S)
    server.stop()
    again = clock.server(tmp_path / "data")
    try:
        with again.connect() as conn:
            assert abs(r.now().run(conn) - datetime.now(UTC)) < timedelta(seconds=30)
            say(conn, "meanwhile")
            time.sleep(1.1)
            target = r.now().run(conn)
            time.sleep(1.1)
            clock.set(0)
            say(conn, "after")
            assert ROW["v"].run(conn, at=target) == "meanwhile"
    finally:
        again.kill()


def test_time_shown_only_by_wrong_clock_is_rejected(clock, conn):
    say(conn, "now")
    clock.set(DAY_S)
    with pytest.raises(errors.ReqlOpFailedError, match=r"in the future.*check its system clock"):
        ROW.run(conn, at=r.iso8601((datetime.now(UTC) + timedelta(days=1)).isoformat()))


def test_initially_wrong_clock_is_corrected(tmp_path):
    """The log's clock follows after ten minutes, shortened here, and records which entries had the wrong time."""
    clock = OwnClock(tmp_path, DAY_S)
    server = clock.server(tmp_path / "data")
    try:
        with server.connect() as conn:
            r.table_create("t").run(conn)
            add_vault(conn, (tmp_path / "vault").as_uri())
            targets = {}
            for text in ("one", "two"):
                say(conn, text)
                time.sleep(1.1)
                targets[text] = datetime.now(UTC)
                time.sleep(1.1)
            clock.set(0)
            wait_until(lambda: "clock_leap" in alarms(conn))
            say(conn, "three")
            clock.set(700, 700)
            wait_until(lambda: abs(r.now().run(conn) - datetime.now(UTC)) < timedelta(seconds=800))
            wait_until(lambda: "clock_leap" not in alarms(conn))
            say(conn, "four")
            done(conn)
            shipped(conn)
            for text, target in targets.items():
                assert ROW["v"].run(conn, at=r.iso8601(target.isoformat())) == text
    finally:
        server.kill()
    with clock.server(tmp_path / "data") as again, again.connect() as conn:
        assert ROW["v"].run(conn, at=r.iso8601(targets["one"].isoformat())) == "one"
        restore = {"to": targets["two"].isoformat(), "table": "test.t", "as": {"test.t": "test.then"}, "wait": True}
        assert SYSTEM.table("restores").insert(restore).run(conn)["errors"] == 0
        assert r.table("then").get(1)["v"].run(conn) == "two"
        versions = SYSTEM.table("history").get(["test", "t", 1])["versions"].run(conn)
        times = {version["row"]["v"]: datetime.fromisoformat(version["time"]) for version in versions}
        assert all(abs(times[text] - target) < timedelta(seconds=30) for text, target in targets.items())
