"""Restores from a vault that lacks part of the log, which the server still has."""

import shutil

import pytest
from rethinkdb import r

from rewinddb.model.text.formatting import format_time
from tests.backup.service.fake_server import SYSTEM, FakeServer
from tests.backup.vault_kit import flip_last_byte


class RecordedStates:
    """A changing table, and its rows at each recorded point."""

    def __init__(self, world):
        self.world = world
        self.known = []  # (log index, time, rows)

    def change(self, query):
        self.world.ask(query)
        rows = self.world.rows("t")
        self.known.append((self.world.machine.applied_index, self.world.now_ms, rows))
        self.world.pass_time(2)

    def check(self):
        """Checks that each point can be restored from the vault, by index and by time."""
        for at, (index, time_ms, rows) in enumerate(self.known):
            for word, to in (("index", f"index:{index}"), ("time", format_time(time_ms + 500))):
                name = f"{word}{at}"
                request = {"vault": "main", "to": to, "table": "test.t", "as": {"test.t": f"test.{name}"}}
                row = self.world.do("restores", **request)
                assert not isinstance(row, str), row
                assert self.world.rows(name) == rows, (to, row["plan"])


@pytest.fixture
def moments(world):
    """Three points that the vault's base backup and log cover."""
    targets = RecordedStates(world)
    world.ask(r.table_create("t"))
    world.add_vault()
    targets.change(r.table("t").insert([{"id": at} for at in range(5)]))
    assert world.do("backups")["state"] == "successful"
    targets.known.clear()
    targets.change(r.table("t").insert({"id": "early"}))
    world.shipped()
    targets.change(r.table("t").get(1).update({"n": 1}))
    world.shipped()
    targets.change(r.table("t").get(1).update({"n": 2}))
    world.shipped()
    return targets


def segments(world):
    return sorted((world.path / "main" / "log").rglob("*-*"))


@pytest.mark.slow
def test_newest_entries_are_read_locally(moments):
    world = moments.world
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    moments.change(r.table("t").insert({"id": "late"}))
    moments.change(r.table("t").delete())
    moments.change(r.table("t").insert({"id": "newest"}))
    moments.check()


@pytest.mark.slow
def test_lost_segment_is_read_locally(moments):
    world = moments.world
    found = segments(world)
    assert len(found) > 3, found
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    found[-2].unlink()
    moments.check()


@pytest.mark.slow
def test_damaged_segment_is_read_locally(moments):
    world = moments.world
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    found = segments(world)
    flip_last_byte(found[-2])
    moments.check()


@pytest.mark.slow
def test_diverged_histories_are_not_mixed(tmp_path, monkeypatch):
    """A clone has written to the vault, so the common prefix is not the latest state."""
    original = FakeServer(tmp_path, monkeypatch)
    original.ask(r.table_create("t"))
    original.add_vault()
    backup = original.do("backups")
    assert not isinstance(backup, str), backup
    original.shipped()
    original.stop()
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    copied = FakeServer(tmp_path, monkeypatch)
    copied.until(lambda: copied.is_archiving())
    copied.ask(r.table("t").insert([{"id": "of the copy"}]))
    copied.shipped()
    diverged_at = copied.log.applied_index
    copied.stop()
    shutil.rmtree(tmp_path / "data")
    (tmp_path / "copy").rename(tmp_path / "data")
    original = FakeServer(tmp_path, monkeypatch)
    original.launcher.hanging.add("ship")  # resuming would repair the vault
    for at in range(30):
        original.ask(r.table("t").insert({"id": at}))
    assert original.log.applied_index > diverged_at
    refused = original.do("restores", vault="main", to="latest", table="test.t", **{"as": {"test.t": "test.u"}})
    assert "another server" in refused, refused
    original.stop()
