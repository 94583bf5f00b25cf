"""`make demo`: restores a dropped table and undoes a wrong update, step by step, on a temporary server.

It uses only public interfaces, the official driver with `import rewinddb` and the `rewinddb` command, and checks each
result.
"""

import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import click
from rethinkdb import r

import rewinddb  # noqa: F401 - adds backup() and restore() to the driver
from rewinddb.app.server_process import ServerProcess
from rewinddb.cli.options import environment_without_login


class Demo:
    """The steps of the example, on one connection to one server."""

    def __init__(self, server: ServerProcess, directory: Path) -> None:
        self.server = server
        self.directory = directory
        self.conn = server.connect()
        self.table = r.db("mydb").table("mytable")
        self.step_number = 0

    def run(self) -> None:
        """Runs all steps. Exits if a result is wrong."""
        self.restore_dropped_table()
        self.undo_wrong_update()
        self.conn.close()

    def restore_dropped_table(self) -> None:
        self.step("Create the database mydb and in it the table mytable")
        self.run_query("r.db_create('mydb')", r.db_create("mydb"))
        self.run_query("r.db('mydb').table_create('mytable')", r.db("mydb").table_create("mytable"))
        self.step("Insert John and Jane")
        self.insert({"id": 1, "name": "John"}, {"id": 2, "name": "Jane"})
        self.show(["Jane", "John"])
        self.step("Add a directory as a vault, and take a backup")
        self.command("vault", "add", "main", (self.directory / "backups").as_uri())
        backup = self.run_query("r.db('mydb').backup()", r.db("mydb").backup())
        click.echo(f"    backup {backup['state']}: {backup['rows']} rows at log index {backup['log_index']}")
        self.step("Insert Alice and Bob")
        self.insert({"id": 3, "name": "Alice"}, {"id": 4, "name": "Bob"})
        self.show(["Alice", "Bob", "Jane", "John"])
        self.step("Drop the table")
        self.run_query("r.db('mydb').table_drop('mytable')", r.db("mydb").table_drop("mytable"))
        click.echo(f"    tables in mydb: {r.db('mydb').table_list().run(self.conn)}")
        self.step("Restore")
        restored = self.run_query("r.db('mydb').restore()", r.db("mydb").restore())
        click.echo(f"    restore {restored['state']}: {', '.join(restored['restored'])}, {restored['rows']} rows")
        self.step("John and Jane are back, as they were when the backup was made")
        self.show(["Jane", "John"])

    def undo_wrong_update(self) -> None:
        self.step("An update that was meant for John lacks its filter, and renames everybody")
        self.run_query("r.db('mydb').table('mytable').update({'name': 'Jack'})", self.table.update({"name": "Jack"}))
        self.show(["Jack", "Jack"])
        history = r.db("rethinkdb").table("writes").get(["-1h", "latest"])
        query_id = history["writes"][0]["query"].run(self.conn)
        self.step("Before anybody notices, Jane's row gets a city")
        later_write = self.table.get(2).update({"city": "Oslo"})
        self.run_query("r.db('mydb').table('mytable').get(2).update({'city': 'Oslo'})", later_write)
        self.step("Find the wrong update in the query history, and undo it")
        self.command("writes", "mydb.mytable")
        self.command("undo", query_id)
        self.step("The names are back, and the later write is kept")
        self.show(["Jane", "John"])
        if self.table.get(2).run(self.conn).get("city") != "Oslo":
            raise SystemExit("The demo failed: the undo lost the later write.")

    def step(self, title: str) -> None:
        self.step_number += 1
        click.secho(f"\n{self.step_number}. {title}", bold=True)

    def run_query(self, text: str, query: Any) -> Any:
        click.echo(f"    {text}")
        return query.run(self.conn)

    def insert(self, *rows: dict[str, Any]) -> None:
        result = self.run_query(f"r.db('mydb').table('mytable').insert({list(rows)})", self.table.insert(list(rows)))
        click.echo(f"    inserted: {result['inserted']}, errors: {result['errors']}")

    def show(self, expected: list[str]) -> None:
        """Shows the rows, and stops the demo if they are not the expected people."""
        rows = list(self.table.order_by("id").run(self.conn))
        for row in rows:
            click.echo(f"    {row}")
        if sorted(row["name"] for row in rows) != expected:
            raise SystemExit(f"The demo failed: expected the rows of {', '.join(expected)}.")

    def command(self, *arguments: str) -> None:
        """Runs a subcommand of `rewinddb` against the demo's server and shows what it prints."""
        click.echo(f"    $ rewinddb {' '.join(arguments)} -c 127.0.0.1:{self.server.port}")
        done = subprocess.run(
            [sys.executable, "-m", "rewinddb", *arguments, "-c", f"127.0.0.1:{self.server.port}"],
            env=environment_without_login(),
            capture_output=True,
            text=True,
            check=False,
        )
        for line in (done.stdout + done.stderr).splitlines():
            click.echo(f"    {line}")
        if done.returncode:
            raise SystemExit(f"The demo failed: `rewinddb {arguments[0]}` ended with exit code {done.returncode}.")


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="rewinddb-demo-") as name:
        directory = Path(name)
        click.secho("RewindDB demo: restore a dropped table, and undo a wrong update.", bold=True)
        with ServerProcess(directory / "data") as server:
            click.echo(f"A server runs on port {server.port} with its data in {server.data_dir}.")
            Demo(server, directory).run()
            code = server.stop()
        if code:
            raise SystemExit(f"The demo failed: the server ended with exit code {code}.")
    click.secho("\nDone: the server has stopped and its directory is deleted.", bold=True)


if __name__ == "__main__":
    main()
