"""The directories that `integration/migration/rethinkdb_directories.py` recorded, their comparison and damage."""

import json
import os
import tarfile
import zlib
from contextlib import contextmanager
from pathlib import Path

from rethinkdb import r

from rewinddb.migration.directories.block_file import AUXILIARY, BlockFile
from rewinddb.migration.directories.inspection import inspect_table
from rewinddb.migration.directories.source import open_source
from rewinddb.model.selection import Selection

RECORDED = Path(__file__).parent / "recorded"
PASSWORDS = {"admin": "admin secret", "app": "app secret", "auditor": "auditor secret", "guest": ""}
RAW = {"time_format": "raw", "binary_format": "raw"}


class Recording:
    """Unpacks a recording into `folder`. `path` is the directory of its first server."""

    def __init__(self, kind, folder):
        with tarfile.open(RECORDED / f"{kind}.tar.xz") as archive:
            archive.extraction_filter = lambda member, path: member
            archive.extractall(folder)
        self.folder, self.path = folder, folder / "a"
        self.answers = json.loads((folder / "answers.json").read_text())

    def file(self, table, server="a"):
        return self.folder / server / self.answers["tables"][table]["id"]

    def rows(self, table):
        return sorted(self.answers["tables"][table]["rows"])


class Reading:
    """What a restore with --salvage would load from some directories, and report."""

    def __init__(self, *paths, only=()):
        with open_source(paths, Selection.parse(only)) as source:
            inspected = [inspect_table(table) for table in source.tables]
            self.rows = {
                str(one.table.name): sorted(canonical(json.loads(row)) for _, row in one.read_rows())
                for one in inspected
            }
        self.source = source
        self.tables = {str(table.name): table for table in source.tables}
        self.findings = [*source.findings, *(finding for one in inspected for finding in one.findings)]
        self.notices = [notice for one in inspected for notice in one.notices]
        self.report = "\n".join(line for finding in self.findings for line in finding.lines())


def blocks_of(path):
    """Returns the offset and contents of each block that the last commit uses."""
    with BlockFile(path) as file:
        ids = [*file.blocks.tree_ids(), *range(AUXILIARY, AUXILIARY + 5000)]
        located = {block_id: file.blocks.locate(block_id) for block_id in ids}
        return [(offset, file.block(block_id)) for block_id, (offset, size) in located.items() if size]


def digests(directory):
    return {path.name: zlib.crc32(path.read_bytes()) for path in directory.iterdir() if path.is_file()}


def canonical(value):
    """Text that is equal for equal datums. It tells 0 from -0.0 and from false, but not 1 from 1.0."""
    return json.dumps(json.loads(json.dumps(value), parse_int=float), sort_keys=True)


def answers_of(conn):
    """Everything that a conversion keeps, as either kind of server returns it."""
    system = r.db("rethinkdb")
    tables = {}
    for config in system.table("table_config").run(conn):
        table = r.db(config["db"]).table(config["name"])
        table.wait().run(conn)
        indexes = {}
        for index in table.index_wait().run(conn, **RAW):
            entries = table.between(r.minval, r.maxval, index=index["index"])
            if index["geo"]:
                entries = table.get_intersecting(r.circle([1, 2], 1000), index=index["index"])
            indexes[index["index"]] = [index["multi"], index["geo"], entries.count().run(conn)]
        tables[f"{config['db']}.{config['name']}"] = {
            **{name: config[name] for name in ("id", "primary_key", "durability", "write_acks")},
            "shards": len(config["shards"]),
            "indexes": indexes,
            "has_hook": table.get_write_hook().run(conn, **RAW) is not None,
            "rows": list(map(canonical, table.order_by(index=config["primary_key"]).run(conn, **RAW))),
        }
    return {
        "tables": tables,
        "databases": {row["name"]: row["id"] for row in system.table("db_config").run(conn)},
        "users": {row["id"]: row["password"] for row in system.table("users").run(conn)},
        "permissions": sorted(map(canonical, system.table("permissions").without("id").run(conn))),
        "servers": {row["name"]: sorted(row["tags"]) for row in system.table("server_config").run(conn)},
    }


@contextmanager
def overwritten(path, offset, data):
    """Damages a file until the block ends."""
    with path.open("r+b", buffering=0) as file:
        before = os.pread(file.fileno(), len(data), offset)
        os.pwrite(file.fileno(), data[: len(before)], offset)
        try:
            yield
        finally:
            os.pwrite(file.fileno(), before, offset)


@contextmanager
def replaced(path, size):
    """Cuts a file to `size` bytes, or with None removes it, until the block ends."""
    aside = path.with_suffix(".aside")
    path.rename(aside)
    try:
        if size is not None:
            with aside.open("rb") as file:
                path.write_bytes(file.read(size))
        yield
    finally:
        aside.replace(path)
