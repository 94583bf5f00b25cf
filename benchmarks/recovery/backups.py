"""The first base backup, the second one after 1 % of the rows have changed, and their consolidation."""

import random
from typing import Final

from rethinkdb import r

from benchmarks.recovery.loaded_server import BATCH_ROWS, ROWS, LoadedServer
from benchmarks.timing import MB

CHANGED_SHARE: Final = 0.01


def measure(loaded: LoadedServer) -> None:
    timing, first = loaded.command("backup", "--full")
    first_bytes = first["images"][0]["bytes"]
    loaded.report("full", f"{first_bytes / MB:.1f} MB in {timing.wall_s:.1f} s")
    changed = random.Random(0).sample(range(loaded.rows), int(loaded.rows * CHANGED_SHARE))
    for at in range(0, len(changed), BATCH_ROWS):
        keys = changed[at : at + BATCH_ROWS]
        assert loaded.run(ROWS.get_all(*keys).update({"price": r.row["price"] + 1}))["replaced"] == len(keys)
    timing, second = loaded.command("backup")
    second_bytes = second["images"][0]["bytes"]
    loaded.report(
        "incremental, after 1 % of the rows changed, scattered", f"{second_bytes / MB:.1f} MB in {timing.wall_s:.1f} s"
    )
    timing, _ = loaded.command("consolidate")
    loaded.report("consolidation of the two", f"{timing.wall_s:.1f} s")
