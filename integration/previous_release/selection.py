"""Selects among the previous release's tests. This file becomes their top conftest.py, so it imports nothing of ours.

Paths are relative to that release's integration/.
"""

import json
from fnmatch import fnmatchcase

import pytest

LEFT_OUT = {
    "they need a browser": ("console/*",),
    "they test the release's own kit, manual, manifests or packages": (
        "kit/*",
        "manual/*",
        "app/test_deploy.py",
        "app/test_dist.py",
        "app/test_install.py",
    ),
    "they install releases from git, and their current versions cover this one too": (
        "app/test_*_upgrade.py",
        "app/test_released_data.py",
        "cli/frozen/*",
        "reql/test_feed_positions.py::*survive_the_upgrade",
    ),
    "they call internal functions, or replace them to inject faults": (
        "app/test_failover_drills.py",
        "backup/stateful/*",
        "backup/test_buckets.py",
        "backup/test_interrupted_jobs.py",
        "backup/test_kept_tables.py",
        "cli/test_shell_scripts.py",
        "consensus/*test_chaos.py",
        "migration/test_cutover_cluster.py",
        "migration/test_cutover_crashes.py",
        "server/test_compaction_limits.py",
        "server/test_full_disk.py",
        "server/test_prometheus.py",
    ),
    "it measures the memory of processes": ("server/test_soak.py",),
    "it writes to a restarted RethinkDB before its tables are available, for which the current version waits": (
        "migration/test_replication_stress.py::*versions_in_order?rethinkdb]",
    ),
}
"""The tests that cannot judge this build, by reason. A different answer of this build is never a reason."""

SOURCES = ("rewinddb", "rethinkdb")
EXPECTED_FAILURES = {
    "backup/test_erasure.py::test_no_reader_of_the_past_returns_erased_row": (
        "A restore replaced an unchanged table with a copy."
    ),
    "backup/test_replaced_members.py::test_new_leader_has_the_lease_the_missing_log_and_all_origins": (
        "An upsert and a plain insert had the same text."
    ),
    "cli/test_dump_commands.py::test_invalid_options[arguments4]": "`--as NAME` was a usage error.",
    **dict.fromkeys(
        (f"migration/test_way_back.py::test_way_back_keeps_everything_or_names_it[{kind}]" for kind in SOURCES),
        "A restore into another server described a replaced index as an added one.",
    ),
}
"""The tests that expect a wrong result, each with that result. They may pass by chance."""

CHANGED_TESTS = "changed-tests.json"  # if this file exists, only its tests run
LONGEST_FILE = "test_sharded_recovery.py"  # starts first, so that no worker waits for it at the end
EXPECTED_FAILURE_TIMEOUT_S = 120  # such a test may wait for the wrong result, which never comes


def is_left_out(path):
    return any(fnmatchcase(path, f"integration/{pattern}") for patterns in LEFT_OUT.values() for pattern in patterns)


def pytest_ignore_collect(collection_path, config):
    return is_left_out(collection_path.relative_to(config.rootpath).as_posix()) or None


def pytest_collection_modifyitems(config, items):
    left_out = {item for item in items if is_left_out(item.nodeid)}
    if (file := config.rootpath / CHANGED_TESTS).exists():
        changed = {(path, name) for path, names in json.loads(file.read_text()).items() for name in names}
        left_out |= {item for item in items if tuple(item.nodeid.partition("[")[0].split("::")[:2]) not in changed}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]
    items.sort(key=lambda item: item.path.name != LONGEST_FILE)
    for item in items:
        if wrong_result := EXPECTED_FAILURES.get(item.nodeid.removeprefix("integration/")):
            item.add_marker(pytest.mark.xfail(reason=wrong_result))
            item.add_marker(pytest.mark.timeout(EXPECTED_FAILURE_TIMEOUT_S), append=False)
