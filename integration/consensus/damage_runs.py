"""Servers under a writing and reading client, whose files a test damages."""

import itertools
import json
import threading
from contextlib import contextmanager

from rethinkdb import errors, r

from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.damage import TABLE, make_rows
from integration.kit.vaults import SYSTEM, add_vault, done
from integration.kit.waiting import wait_until

ROWS = 1500  # more than a log segment
SETTINGS = {
    "log": {"segment_bytes": 1 << 20, "retain_bytes": 0},
    "storage": {"cache_bytes": 16 << 20, "scrub_bytes_per_second": 0},
}


class Servers(Cluster):
    """Servers with a checkpoint, whose log no longer begins at its first entry."""

    def __init__(self, folder, **options):
        self._settings = folder / "settings.yaml"
        super().__init__(folder, "--readers", "0", "--config", str(self._settings), is_proxied=False, **options)
        self.acknowledged = {row["id"]: row for row in make_rows(ROWS)}
        self._keys = itertools.count(ROWS)

    def configure(self, **sections):
        self._settings.write_text(json.dumps(SETTINGS | sections))

    def found(self, count, has_vault=False):
        self.configure(checkpoints={"disk_percent": 0})
        first = self.add()
        with first.connect() as conn:
            r.table_create("t").run(conn)
            TABLE.index_create("n").run(conn)
            for start in range(0, ROWS, 250):
                TABLE.insert(r.json(json.dumps(make_rows(start, start + 250)))).run(conn)
        first.process.stop()
        assert first.disk or first.first_indexes()[0] > 1
        self.configure()
        first.start()
        if has_vault:
            with first.connect() as conn:
                add_vault(conn, (self.folder / "vault").as_uri())
                done(conn)
        return self.grow(count)

    def write(self, conn):
        [row] = make_rows(key := next(self._keys), key + 1)
        if TABLE.insert(row).run(conn)["inserted"]:
            self.acknowledged[key] = row

    def check_rows(self, conn, read_mode="single"):
        """Returns whether the answer has every acknowledged row. An outdated read may lack the latest."""
        expected = dict(self.acknowledged)
        found = {
            row["id"]: row for row in json.loads(TABLE.coerce_to("array").to_json().run(conn, read_mode=read_mode))
        }
        assert all(row == (expected.get(key) or make_rows(key, key + 1)[0]) for key, row in found.items())
        assert found.keys() >= (set(range(ROWS)) if read_mode == "outdated" else expected.keys())
        return found.keys() >= expected.keys()

    @contextmanager
    def under_load(self):
        """Every answer must be right, or an error."""
        has_ended, failures = threading.Event(), []

        def run():
            for turn in itertools.count():
                try:
                    with self.members[turn % len(self.members)].connect() as conn:
                        for _ in range(5):
                            self.write(conn)
                            has_ended.wait(0.05)
                        self.check_rows(conn, ("single", "outdated")[turn % 2])
                except errors.ReqlAvailabilityError, errors.ReqlDriverError, OSError:
                    pass
                except Exception as error:
                    failures.append(error)
                if has_ended.wait(0.2):
                    return

        (client := threading.Thread(target=run, daemon=True)).start()
        try:
            yield
        finally:
            has_ended.set()
        client.join()
        assert not failures

    def cli(self, *words, expect=0):
        return run_cli(*words, "-c", f"127.0.0.1:{self.any().driver_port}", expect=expect)

    def verify(self, expect=(0, 1)):
        return self.cli("verify", "--storage", expect=expect)

    def damage_issues(self):
        with self.any().connect() as conn:
            return list(SYSTEM.table("current_issues").filter({"type": "storage_damaged"}).run(conn))

    def wait_until_sound(self):
        wait_until(lambda: self.verify().exit_code == 0, lambda: self.verify().output, 90, pause_s=0.5)
        wait_until(lambda: not self.damage_issues())
        for member in self.members:
            with member.connect() as conn:
                wait_until(lambda conn=conn: self.check_rows(conn, "outdated"))
                assert TABLE.get_all(1, index="n").count().eq(TABLE.count(r.row["id"] % 3 == 2)).run(conn)


@contextmanager
def running_servers(folder, count, has_vault=False, **options):
    servers = Servers(folder, **options)
    try:
        yield servers.found(count, has_vault)
    except BaseException as error:
        error.add_note(servers.output())
        raise
    finally:
        servers.close()
