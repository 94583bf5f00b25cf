"""Hypothesis profiles, and the division of the unit tests into quick and slow ones.

| profile | used by | examples |
| --- | --- | --- |
| quick | `make test` | a fifth, the same in every run |
| core | `make check` | as quick, but the files are on a real disk |
| ci | pytest alone, in CI | all, the same in every run |
| random | pytest alone, `make test-all` | all, new in every run or from `--hypothesis-seed` |
| explore | `make explore IN=seeds` | five times as many, new in every run |

A test with a parameter named `seed` runs its first seeds in `make test`; the others are marked as slow. Likewise,
a test with the marker `sampled` runs a fixed fifth of its cases. A slow case that differs from another one only in its
seed is also marked as `repeated`, and `make check` leaves it out. `make test-all` gives these cases, and
Hypothesis, new seeds for each tree.
"""

import gc
import math
import os
import random
import tempfile
import time
from collections import defaultdict
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from rewinddb.operating_system.os_calls import sync_file
from rewinddb.server.host.disks import Lifetime, storage_of
from tests.cloud_lookups import disable_cloud_lookups
from tests.example_counts import FULL_EXAMPLES

QUICK_SHARE = 1 / 5
QUICK_EXAMPLES = round(FULL_EXAMPLES * QUICK_SHARE)
SEED_PERIOD = 600  # tests select their variants by the remainders of a seed
MEMORY_DISK = "/dev/shm"
MEMORY_DISK_BYTES = 2 << 30

for name, options in {
    "quick": {"max_examples": QUICK_EXAMPLES, "derandomize": True},
    "core": {"max_examples": QUICK_EXAMPLES, "derandomize": True},
    "ci": {"max_examples": FULL_EXAMPLES, "derandomize": True},
    "random": {"max_examples": FULL_EXAMPLES},
    "explore": {"max_examples": 5 * FULL_EXAMPLES},
}.items():
    # The duration of an example depends on the machine's load, so it is never a failure.
    settings.register_profile(name, deadline=None, suppress_health_check=[HealthCheck.too_slow], **options)
os.environ["TZ"] = "UTC"  # commands print local times
time.tzset()
disable_cloud_lookups()
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE") or ("ci" if os.environ.get("CI") else "random"))


def pytest_addoption(parser, pluginmanager):
    pluginmanager.import_plugin("tests.cpu_report")
    pluginmanager.import_plugin("tests.assert_coverage")
    pluginmanager.import_plugin("tests.requirements")
    parser.addoption("--new-seeds", type=int, default=0, help="a number from which repeated cases derive their seeds")


@pytest.hookimpl(tryfirst=True)  # before pytest chooses the directory
def pytest_configure(config):
    """`make test` keeps its files in memory if there is room. All other runs wait for a real disk, and keep them."""
    if storage_of(Path(tempfile.gettempdir())).lifetime is Lifetime.MEMORY:  # where a vault would raise an issue
        os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", "/var/tmp")
    if os.environ.get("HYPOTHESIS_PROFILE") != "quick" or config.option.basetemp or not os.access(MEMORY_DISK, os.W_OK):
        return
    disk = os.statvfs(MEMORY_DISK)
    if disk.f_bavail * disk.f_frsize >= MEMORY_DISK_BYTES and not disk.f_flag & os.ST_NOEXEC:
        directory = tempfile.TemporaryDirectory(prefix="rewinddb-tests-", dir=MEMORY_DISK)
        config.option.basetemp = directory.name
        config.add_cleanup(directory.cleanup)


@pytest.fixture(scope="session", autouse=True)
def _plain_fsync():
    """Tests observe `os.fsync`, which macOS would bypass with its slow F_FULLFSYNC. `test_os_calls` covers that."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sync_file, "__defaults__", (None, *sync_file.__defaults__[1:]))
        yield


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keeps the collected tests, millions of objects that live until the end, away from the garbage collector."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(config, items):
    _mark_later_seeds(items)
    _mark_unsampled_cases(items)
    _mark_repeated_cases(items)
    for item in items:
        if item.get_closest_marker("costly"):
            item.add_marker(pytest.mark.slow)
    _shift_repeated_seeds(items, config.getoption("--new-seeds") * SEED_PERIOD)


def _shift_repeated_seeds(items, shift):
    """Seeds from a `range` are arbitrary. Those from a list were chosen, and stay."""
    for item in items:
        seeds = next((mark.args[1] for mark in item.iter_markers("parametrize") if mark.args[0] == "seed"), None)
        if isinstance(seeds, range) and item.get_closest_marker("repeated"):
            item.callspec.params["seed"] += shift


def _mark_repeated_cases(items):
    """Each combination of the other parameters keeps a quick case, or else its first slow one."""
    cases = defaultdict(list)
    for item in items:
        if hasattr(item, "callspec") and "seed" in item.callspec.params:
            others = tuple(id(value) for name, value in item.callspec.params.items() if name != "seed")
            cases[item.function, others].append(item)
    for group in cases.values():
        slow = [item for item in group if item.get_closest_marker("slow")]
        for item in slow[1:] if len(slow) == len(group) else slow:
            item.add_marker(pytest.mark.repeated)


def _mark_unsampled_cases(items):
    cases = defaultdict(list)
    for item in items:
        if item.get_closest_marker("sampled") and not item.get_closest_marker("slow"):
            cases[item.function].append(item)
    for group in cases.values():
        random.Random(0).shuffle(group)  # every fifth case could always have the same value of one parameter
        for item in group[math.ceil(len(group) * QUICK_SHARE) :]:
            item.add_marker(pytest.mark.slow)


def _mark_later_seeds(items):
    cases = defaultdict(list)
    for item in items:
        if hasattr(item, "callspec") and "seed" in item.callspec.params:
            cases[item.function].append((item.callspec.params["seed"], item))
    for seeded in cases.values():
        seeds = sorted({seed for seed, _ in seeded})
        quick = seeds[: math.ceil(len(seeds) * QUICK_SHARE)]
        for seed, item in seeded:
            if seed not in quick:
                item.add_marker(pytest.mark.slow)


def pytest_runtest_teardown():
    """The command line sets this for its children. A test that invokes it in process must not affect later tests."""
    os.environ.pop("PYTHONSAFEPATH", None)
