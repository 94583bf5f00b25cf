"""With a source whose clock is an hour off, all times of the replica come from its own clock."""

import json
import time
from datetime import UTC, datetime, timedelta

import pytest
from rethinkdb import r

from integration.kit.console import now
from integration.kit.faults.own_clock import OwnClock
from integration.kit.replication import SHOP, Rewind, follow, in_sync, rewinddb, same, status, tables
from integration.kit.vaults import SYSTEM, add_vault, done, shipped
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.needs("cc")

HOUR_S = 3600
USERS = SHOP.table("users")


class Moved(Rewind):
    """A source with a clock of its own."""

    def __init__(self, folder, behind_s):
        self.clock = OwnClock(folder.parent, -behind_s)
        super().__init__(folder)

    def start(self):
        self.server = self.clock.server(self.folder, "--driver-port", str(self.port))


time_of = datetime.fromisoformat


@pytest.mark.parametrize("behind_s", [HOUR_S, -HOUR_S])
def test_replica_uses_its_own_clock(start, tmp_path, behind_s):
    source, copy = Moved(tmp_path / "source", behind_s), start(data_dir=tmp_path / "copy")
    try:
        with source.connect() as there, copy.connect() as conn:
            add_vault(conn, (tmp_path / "vault").as_uri())
            r.db_create("shop").run(there)
            SHOP.table_create("users").run(there)
            USERS.insert({"id": 1, "name": "old", "at": r.now()}).run(there)
            wrong_s = (USERS.get(1)["at"].run(there) - datetime.now(UTC)).total_seconds()
            assert wrong_s == pytest.approx(-behind_s, abs=HOUR_S / 10)
            began = now()
            follow(conn, source)
            in_sync(conn, "shop.users")
            done(conn)
            time.sleep(1.1)  # recovery targets may be rounded to seconds
            moment = now()
            time.sleep(1.1)
            USERS.get(1).update({"name": "new"}).run(there)
            wait_until(lambda: same(there, conn, USERS))
            table = tables(conn)["shop.users"]
            assert time_of(began) < table["since"] < time_of(moment)
            assert table["delay_ms"] < HOUR_S * 1000 / 10
            assert "all equal" in rewinddb("replicate", "--compare", "-c", f"127.0.0.1:{copy.port}")
            assert time_of(moment) < tables(conn)["shop.users"]["compared"]["time"] < time_of(now())

            assert USERS.get(1)["name"].run(conn, at=moment) == "old"
            restore = ("restore", "--to", moment, "-i", "shop.users", "-c", f"127.0.0.1:{copy.port}")
            rewinddb(*restore, "--into", f"rethinkdb://127.0.0.1:{source.port}", "--replace")
            assert USERS.get(1)["name"].run(there) == "old"
            wait_until(lambda: same(there, conn, USERS))

        source.kill()
        with copy.connect() as conn:
            wait_until(lambda: not status(conn)["in_step"])
            broken = now()
            time.sleep(1.1)
            source.start()
            in_sync(conn, "shop.users")
            gaps = SYSTEM.table("differences").get(["-1h", "latest", ["shop.users"]])["not_in_step"]
            wait_until(lambda: gaps.count().run(conn) == 2 and gaps[-1]["until"].run(conn))
            shipped(conn)
            gap = gaps[-1].run(conn)
            soon = (datetime.now(UTC) + timedelta(minutes=1)).isoformat()
            assert moment < gap["until"] < soon
            assert gap["since"] < broken < gap["until"]
            history = json.loads(rewinddb("history", "shop.users", "1", "--json", "-c", f"127.0.0.1:{copy.port}"))
            assert all(began < version["time"] < soon for version in history["versions"])
            assert history["not_in_step"][-1] == gap
    finally:
        source.kill()
