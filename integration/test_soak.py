"""Memory use returns to its baseline after a mixed load. `make soak` runs it for ten minutes."""

import time

from rethinkdb import r

from integration.backup_kit import SYSTEM, until
from integration.soak import Soak, anonymous_bytes

MIB = 1 << 20
CALM_S = 8.0
LEFT_BYTES = 48 * MIB
"""Memory that a server may retain: compiled queries, the vault's log and the storage engine's tables."""


def at_rest(server):
    """Returns the server's minimum memory use during an idle period."""
    with server.connect() as conn:
        until(lambda: SYSTEM.table("jobs").filter(r.row["type"] != "query").count().run(conn) == 0)
    least, until_s = anonymous_bytes(server.pid), time.monotonic() + CALM_S
    while time.monotonic() < until_s:
        time.sleep(0.5)
        least = min(least, anonymous_bytes(server.pid))
    return least


def test_memory_is_released_after_a_mixed_load(start, tmp_path, rng, request):
    server = start("--cache-bytes", "30000000")
    soak = Soak(server, tmp_path / "vault", rng)
    soak.run(10)
    before = at_rest(server)
    soak.run(request.config.getoption("--soak-seconds"))
    after = at_rest(server)
    print(f"{before / MIB:.0f} MB at rest before, {after / MIB:.0f} MB after: {dict(soak.done)}")  # noqa: T201
    assert after - before < LEFT_BYTES
