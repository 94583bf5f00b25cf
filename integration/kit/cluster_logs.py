"""Clusters with a short log, the rows that fill it, and commands against their members."""

import json
import random

from integration.kit.cli import run_cli


def settings(folder, text):
    """A settings file for all servers of a cluster."""
    path = folder / "settings.yaml"
    path.write_text(text)
    return "--config", str(path)


SHORT_LOG = """
log: {segment_bytes: 1_048_576, retain_bytes: 0, catch_up_bytes: 1_048_576}
storage: {flush_interval_ms: 500, cache_bytes: 67_108_864}
"""


def fill(conn, table, megabytes, first=0):
    """Inserts incompressible rows of 10 KB and returns their number."""
    rng = random.Random(first)
    for batch in range(first, first + megabytes):
        rows = [{"id": batch * 100 + n, "kind": n % 7, "noise": rng.randbytes(5000).hex()} for n in range(100)]
        assert table.insert(rows, durability="soft").run(conn)["inserted"] == 100
    return megabytes * 100


def first_segment(member):
    return min(path.name for path in (member.folder / "log").glob("*.wal") if not path.name.startswith("spare"))


def command(member, *arguments, codes=(0,)):
    """Returns the JSON output of a subcommand, or its error."""
    result = run_cli(*arguments, "--json", "-c", f"127.0.0.1:{member.driver_port}", expect=codes)
    return json.loads(result.stdout) if result.stdout else result.stderr
