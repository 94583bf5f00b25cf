"""PostgreSQL, with each row in one `jsonb` column. The variable POSTGRES_BIN names the directory of its programs."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import psycopg

from benchmarks.other_databases.system import HOST, System, when_ready
from benchmarks.other_databases.tickets import FIRST_TENTH, INDEXED, LONG_MINUTES
from integration.kit.clusters import free_port
from integration.kit.waiting import wait_until

# `settle` runs the vacuum, so that it counts for the job that made it necessary.
SETTINGS: Final = {
    "listen_addresses": HOST,
    "unix_socket_directories": "",
    "shared_buffers": "1GB",
    "autovacuum": "off",
    "max_wal_size": "8GB",
    "wal_keep_size": "8GB",
}
LONG_BILLING: Final = (
    f"SELECT count(*) FROM tickets WHERE body->>'queue' = 'billing' AND (body->'minutes')::int > {LONG_MINUTES}"
)


class PostgreSQL(System):
    account = None if os.geteuid() else "postgres"
    reads_past = False

    def _program(self, name: str) -> Path:
        return Path(os.environ["POSTGRES_BIN"], name)

    def _tool(self, name: str, *words: object) -> None:
        self.command(self._program(name), f"--host={HOST}", f"--port={self.port}", "--username=bench", *words)

    def _connect(self, database: str, port: int = 0) -> psycopg.Connection[Any]:
        return psycopg.connect(f"host={HOST} port={port or self.port} user=bench dbname={database}", autocommit=True)

    def _serve(self, directory: str, port: int, **more: str) -> psycopg.Connection[Any]:
        settings = (f"--{name}={value}" for name, value in (SETTINGS | more).items())
        self.server(self._program("postgres"), "-D", directory, "-p", port, *settings)
        return when_ready(partial(self._connect, "postgres", port), psycopg.OperationalError)

    def _once(self, database: str, statement: str, port: int = 0) -> psycopg.Cursor[Any]:
        with self._connect(database, port) as conn:
            return conn.execute(statement)

    def start(self) -> None:
        if self.account:
            shutil.chown(self.folder, self.account)
        self.command(self._program("initdb"), "--username=bench", "--auth=trust", "--no-locale", "-k", "-EUTF8", "data")
        self._admin, self._written = self._serve("data", self.port), "postgres"
        for database in ("desk", "sheet", "again"):
            self._admin.execute(f"CREATE DATABASE {database}")
        self._conn = self._connect("desk")

    def end(self, server: subprocess.Popen[bytes]) -> None:
        server.send_signal(signal.SIGQUIT)  # a kill would leave its shared memory behind

    def settle(self) -> None:
        if self._written:
            self._once(self._written, "VACUUM ANALYZE tickets")
        self._admin.execute("CHECKPOINT")
        self._written = ""

    def import_csv(self) -> None:
        columns = ", ".join(f"{name} text" for name in self.tickets.columns)
        self._once("sheet", f"CREATE TABLE tickets ({columns}, PRIMARY KEY (_id))")
        self._tool("psql", "sheet", "-c", rf"\copy tickets FROM '{self.tickets.csv_file}' (FORMAT csv, HEADER)")
        self._written = "sheet"

    def import_json(self) -> None:
        self._conn.execute(
            "CREATE TABLE tickets (body jsonb, id text PRIMARY KEY GENERATED ALWAYS AS (body->>'_id') STORED)"
        )
        self._tool("psql", "desk", "-c", rf"\copy tickets (body) FROM '{self.tickets.json_file}'")
        self._written = "desk"

    def build_indexes(self) -> None:
        for field in INDEXED:
            self._conn.execute(f"CREATE INDEX ON tickets ((body->>'{field}'))")

    def count(self, database: str) -> int:
        return self._once(database, "SELECT count(*) FROM tickets").fetchall()[0][0]

    def drop(self, database: str) -> None:
        self._admin.execute(f"DROP DATABASE {database}")

    def get(self, key: str) -> dict[str, Any]:
        return self._conn.execute("SELECT body FROM tickets WHERE id = %s", (key,)).fetchall()[0][0]

    def of_account(self, account: str) -> list[Any]:
        return self._conn.execute("SELECT body FROM tickets WHERE body->>'account' = %s", (account,)).fetchall()

    def count_long_billing(self) -> int:
        return self._conn.execute(LONG_BILLING).fetchall()[0][0]

    def minutes_by_queue(self) -> list[int]:
        statement = "SELECT sum((body->'minutes')::int) FROM tickets GROUP BY body->>'queue'"
        return [minutes for (minutes,) in self._conn.execute(statement)]

    def insert(self, row: dict[str, Any]) -> None:
        self._conn.execute("INSERT INTO tickets (body) VALUES (%s)", (json.dumps(row),))

    def revise(self, key: str | None) -> int:
        statement = "UPDATE tickets SET body = body || jsonb_build_object('revision', (body->'revision')::int + 1)"
        self._written = "desk" if key is None else ""
        return self._conn.execute(*((statement,) if key is None else (f"{statement} WHERE id = %s", (key,)))).rowcount

    def dump(self) -> None:
        self._tool("pg_dump", "--format=custom", "--file=desk.dump", "desk")

    def restore_dump(self) -> None:
        self._tool("pg_restore", "--dbname=again", "desk.dump")
        self._written = "again"

    def delete_restored(self) -> int:
        self._written = "again"
        return self._once("again", "DELETE FROM tickets").rowcount

    def get_from_branch(self, key: str) -> dict[str, Any]:
        self._conn.close()  # a template must have no connection
        self._admin.execute("CREATE DATABASE spare TEMPLATE desk STRATEGY file_copy")
        return self._once("spare", f"SELECT body FROM tickets WHERE id = '{key}'").fetchall()[0][0]

    def prepare_backup(self) -> None:
        self.drop("spare")
        self._conn = self._connect("desk")
        self._conn.execute("VACUUM FULL tickets")  # or else the backup has the space of the updated rows too

    def back_up(self) -> None:
        self._tool("pg_basebackup", "--pgdata=base", "--format=tar", "--compress=zstd", "--checkpoint=fast", "-Xnone")

    def set_in_first_tenth(self, field: str, text: str) -> None:
        self._conn.execute(
            "UPDATE tickets SET body = body || %s WHERE id < %s", (json.dumps({field: text}), FIRST_TENTH)
        )

    def mark_target(self) -> None:
        self._conn.execute("SELECT pg_create_restore_point('target')")

    def archive(self) -> None:
        self._conn.execute("SELECT pg_switch_wal()")

    def recover(self) -> Callable[[], int]:
        self.command("mkdir", "--mode=700", "recovered")
        self.command("tar", "--extract", "--file=base/base.tar.zst", "--directory=recovered")
        self.command("touch", "recovered/recovery.signal")
        fetch, port = f"cp {self.folder}/data/pg_wal/%f %p", free_port()
        conn = self._serve(
            "recovered", port, restore_command=fetch, recovery_target_name="target", recovery_target_action="promote"
        )
        wait_until(lambda: conn.execute("SELECT pg_is_in_recovery()").fetchall() == [(False,)], "recovery ends")
        return lambda: self._once("desk", LONG_BILLING, port).fetchall()[0][0]
