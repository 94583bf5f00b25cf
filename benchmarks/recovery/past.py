"""Queries on the past whose cost must not grow with the database."""

from __future__ import annotations

from benchmarks.recovery.loaded_server import LoadedServer


def measure(loaded: LoadedServer) -> None:
    timing, _ = loaded.command("history", "bench.rows", "7")
    loaded.report("history of one row", f"{timing.wall_s:.2f} s")
