"""RewindDB, through its command line and the official driver."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from rethinkdb import r
from rethinkdb.errors import ReqlError

from benchmarks.other_databases.system import HOST, System, when_ready
from benchmarks.other_databases.tickets import FIRST_TENTH, INDEXED, LONG_MINUTES
from integration.kit.clusters import free_port
from integration.kit.vaults import SYSTEM, shipped
from rewinddb.app.server_process import COMMAND

TICKETS: Final = r.db("desk").table("tickets")
LONG_BILLING: Final = TICKETS.filter((r.row["queue"] == "billing") & (r.row["minutes"] > LONG_MINUTES)).count()


class RewindDB(System):
    def _serve(self, directory: str, port: int) -> Any:
        ports = ("--driver-port", port, "--cluster-port", 0, "--http-port", 0)
        self.server(*COMMAND, "serve", "--data-dir", directory, *ports, "--cache-bytes", 1 << 30)
        conn = when_ready(partial(r.connect, HOST, port), ReqlError)
        when_ready(partial(r.db_list().run, conn), ReqlError)
        return conn

    def _tool(self, *words: object) -> None:
        self.command(*COMMAND, *words, "-c", f"{HOST}:{self.port}")

    def start(self) -> None:
        self._conn = self._serve("data", self.port)
        self._vault = (self.folder / "vault").as_uri()

    def import_csv(self) -> None:
        self._tool("import", "-f", self.tickets.csv_file, "--table", "sheet.tickets", "--pkey", "_id")

    def import_json(self) -> None:
        self._tool("import", "-f", self.tickets.json_file, "--table", "desk.tickets", "--pkey", "_id")

    def build_indexes(self) -> None:
        r.expr([*map(TICKETS.index_create, INDEXED), TICKETS.index_wait()]).run(self._conn)

    def count(self, database: str) -> int:
        return r.db(database).table("tickets").count().run(self._conn)

    def drop(self, database: str) -> None:
        r.db_drop(database).run(self._conn)

    def get(self, key: str) -> dict[str, Any]:
        return TICKETS.get(key).run(self._conn)

    def of_account(self, account: str) -> list[Any]:
        return list(TICKETS.get_all(account, index="account").run(self._conn))

    def count_long_billing(self) -> int:
        return LONG_BILLING.run(self._conn)

    def minutes_by_queue(self) -> list[int]:
        return list(TICKETS.group("queue").sum("minutes").run(self._conn).values())

    def insert(self, row: dict[str, Any]) -> None:
        TICKETS.insert(row).run(self._conn)

    def revise(self, key: str | None) -> int:
        rows = TICKETS if key is None else TICKETS.get(key)
        return rows.update({"revision": r.row["revision"] + 1}).run(self._conn)["replaced"]

    def dump(self) -> None:
        self._tool("dump", "--table", "desk", "-f", "desk.tar.gz")

    def restore_dump(self) -> None:
        self._tool("restore", "desk.tar.gz", "--as", "desk=again")

    def delete_restored(self) -> int:
        return r.db("again").table("tickets").delete().run(self._conn)["deleted"]

    def get_from_branch(self, key: str) -> dict[str, Any]:
        self._tool("branch", "create", "spare")
        [port] = SYSTEM.table("branches")["port"].run(self._conn)
        with r.connect(HOST, port) as conn:
            return TICKETS.get(key).run(conn)

    def prepare_backup(self) -> None:
        self._tool("branch", "drop", "spare")
        self._tool("vault", "add", "main", self._vault)
        self.archive()

    def back_up(self) -> None:
        self._tool("backup", "--full")

    def set_in_first_tenth(self, field: str, text: str) -> None:
        TICKETS.between(r.minval, FIRST_TENTH).update({field: text}).run(self._conn)

    def mark_target(self) -> None:
        self._target = f"index:{SYSTEM.table('recovery_targets').get('latest')['log_index'].run(self._conn)}"

    def archive(self) -> None:
        shipped(self._conn)

    def count_long_billing_at_target(self) -> int:
        return LONG_BILLING.run(self._conn, at=self._target)

    def recover(self) -> Callable[[], int]:
        self.command(*COMMAND, "restore", "--vault", self._vault, "--to", self._target, "--data-dir", "recovered")
        conn = self._serve("recovered", free_port())
        TICKETS.index_wait().run(conn)
        return partial(LONG_BILLING.run, conn)
