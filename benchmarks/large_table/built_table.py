"""Builds the large table once, and starts servers on copies of it."""

import json
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks.large_table.measured_server import MeasuredServer
from benchmarks.large_table.orders import INDEXES, ORDERS, OTHER, UNIQUE_INDEX, as_term, check_orders, order
from benchmarks.tables import format_number
from rewinddb.app.server_process import ServerProcess

BATCH_ROWS: Final = 1000
SETTINGS: Final = {
    "storage": {"cache_bytes": 256 << 20, "scrub_bytes_per_second": 0},
    "cluster": {"election_timeout_ms": 20_000},
}


@dataclass
class BuiltTable:
    """The data directory of a stopped server whose table `orders` has `rows` rows, and the figures measured on it."""

    data_dir: Path
    rows: int
    work_dir: Path
    program: Sequence[str]
    figures: dict[str, float] = field(default_factory=dict)

    def report(self, label: str, figure: float) -> None:
        """Records a figure, and shows it as progress. The label ends with the unit."""
        self.figures[label] = figure
        click.echo(f"{self.rows:>12,} rows  {label}: {format_number(figure)}", err=True)

    @contextmanager
    def serve(self, *flags: str, **settings: dict[str, Any]) -> Iterator[MeasuredServer]:
        """Starts a server on a copy of the table, or on no data before it is built. `settings` are by section."""
        with TemporaryDirectory(dir=self.work_dir) as name:
            data_dir, config = Path(name) / "data", Path(name) / "config.yaml"
            if self.data_dir.exists():
                _copy_data(self.data_dir, data_dir)
            sections = {key: {**SETTINGS.get(key, {}), **settings.get(key, {})} for key in (*SETTINGS, *settings)}
            config.write_text(json.dumps(sections))
            options = ("--config", str(config), "--readers", "0", "--name", "a", *flags)
            with ServerProcess(data_dir, *options, command=self.program) as process, process.connect() as conn:
                server = MeasuredServer(process, conn, self.program)
                server.wait_for_compactions()
                yield server


def build_table(table: BuiltTable) -> None:
    """Creates `table.data_dir`. It keeps no log of the load, as a table that has grown over years."""
    click.echo(f"Building {table.data_dir}", err=True)
    with table.serve(log={"segment_bytes": 4 << 20, "retain_bytes": 0}) as server:
        conn = server.conn
        r.expr([r.table_create("orders"), r.table_create("other")]).run(conn)
        OTHER.insert([{"id": 0}, {"id": 1}]).run(conn)
        for first in range(0, table.rows, BATCH_ROWS):
            batch = [order(number) for number in range(first, min(first + BATCH_ROWS, table.rows))]
            assert ORDERS.insert(as_term(batch), durability="soft").run(conn)["inserted"] == len(batch)
        r.expr([ORDERS.index_create(name) for name in INDEXES]).run(conn)
        ORDERS.index_wait().run(conn)
        ORDERS.index_create(UNIQUE_INDEX, unique=True).run(conn)
        server.wait_for_compactions()
        check_orders(conn, range(table.rows))
        conn.close()
        assert server.process.stop() == 0
        _copy_data(server.process.data_dir, complete := table.work_dir / "built")
    complete.rename(table.data_dir)


def _copy_data(source: Path, to: Path) -> None:
    """Copies a data directory without its checkpoints. The storage engine never modifies its table files."""

    def copy_file(path: str, copy: str) -> None:
        (os.link if path.endswith(".sst") else shutil.copy2)(path, copy)

    shutil.copytree(source, to, ignore=shutil.ignore_patterns("checkpoints"), copy_function=copy_file)
