"""Under a mixed load, memory at rest stops growing once the bounded caches are full, and queries release everything.

`make explore IN=soak` runs it for ten minutes. `--soak-servers` and `--soak-megabytes` enlarge it.
"""

import time
from itertools import combinations
from statistics import median

import pytest
from rethinkdb import r

from integration.kit.clusters import Cluster
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from integration.server import census
from integration.server.census import take_census
from integration.server.soak import Soak

pytestmark = pytest.mark.not_deployed("it measures the memory of its servers")

MIB = 1 << 20
CACHE_BYTES = 9 * MIB
WARM_UP_ROUNDS = 2
MIN_SAMPLES = 4
MAX_ROUND_BYTES = 4 * MIB
"""A round passes 10 MB through changefeeds and probes 200,000 keys, so a leak of 32 bytes for each is 6 MB."""
MAX_ALLOCATED_GROWTH_BYTES = 32 * MIB  # in a run of any length
MAX_RESIDENT_GROWTH_BYTES = 96 * MIB
RELEASE_S = 30


def slope(values):
    """The median growth per step over all pairs of values, which one outlier does not change."""
    return median((b - a) / (j - i) for (i, a), (j, b) in combinations(enumerate(values), 2))


def at_rest(servers):
    with servers[0].connect() as conn:
        wait_until(lambda: SYSTEM.table("jobs").filter(r.row["type"] != "query").count().run(conn) == 0)
    return [min((take_census(server) for _ in range(2)), key=lambda one: one.allocated_bytes) for server in servers]


def held_resources(server):
    """The resources that the server has not released in time after its clients have gone."""
    until_s = time.monotonic() + RELEASE_S
    while (held := {name: n for name, n in take_census(server).resources.items() if n}) and time.monotonic() < until_s:
        time.sleep(1)
    return held


@pytest.fixture
def servers(start, tmp_path, request):
    flags, count = ("--cache-bytes", str(CACHE_BYTES)), request.config.getoption("--soak-servers")
    if count == 1:
        yield [start(*flags, command=census.COMMAND)]
        return
    options = {"is_proxied": False, "has_web": True, "commands": [census.COMMAND], "election_timeout_ms": 10_000}
    cluster = Cluster(tmp_path / "cluster", *flags, **options)
    try:
        yield [member.process for member in cluster.grow(count).members]
        for member in cluster.members:
            (tmp_path / f"{member.name}.log").write_text(member.process.output)
    finally:
        cluster.close()


def test_memory_levels_and_resources_are_released_under_a_mixed_load(servers, tmp_path, rng, request):
    soak = Soak(servers, tmp_path / "vault", rng, request.config.getoption("--soak-megabytes") * MIB)
    soak.fill_caches()
    for _ in range(WARM_UP_ROUNDS):
        soak.run_round()
    samples, until_s = [at_rest(servers)], time.monotonic() + request.config.getoption("--soak-seconds")
    while len(samples) < MIN_SAMPLES or time.monotonic() < until_s:
        soak.run_round()
        samples.append(at_rest(servers))
    soak.close()
    print(dict(soak.done))  # noqa: T201
    for server, history in zip(servers, zip(*samples, strict=True), strict=True):
        allocated, resident, _ = zip(*history, strict=True)
        for name, sizes in (("allocated", allocated), ("resident", resident)):
            print(f"MB {name} after each round:", *(f"{size / MIB:.1f}" for size in sizes))  # noqa: T201
        assert held_resources(server) == {}
        assert slope(allocated) < MAX_ROUND_BYTES
        assert slope(allocated) * len(samples) < MAX_ALLOCATED_GROWTH_BYTES
        assert slope(resident) * len(samples) < MAX_RESIDENT_GROWTH_BYTES
