"""Which integration tests CI leaves to `make test-all`, and which start real interpreters.

A pattern is matched against `FILE::TEST`, without the directory.
"""

from fnmatch import fnmatchcase

from integration.kit.releases import RELEASES

EXTENDED = (
    "test_any_member.py::*readers*]",
    "test_beside_rethinkdb.py*",
    "test_branches.py::test_hundred_branches*",
    "test_buckets.py*azure]",
    "test_bursts.py::*memory_limit",
    "test_bursts.py::*write_fails*1]",
    "test_change_stream.py::test_follower*",
    "test_change_stream_model.py*",
    "test_changes.py::*random_kills",
    "test_chaos.py::*new]",  # CI runs the aged cluster
    "test_console*",
    "test_cutover_apps.py*",
    "test_cutover_faults.py::*later seeds]",
    "test_drivers_js.py*",
    "test_guides.py*",
    "test_healthy_cases.py*",
    "test_histories.py::test_server_agrees_with_model?[02-9]]",  # CI runs one seed on a new server, and every rule
    "test_histories.py::*aged *]",
    "test_histories.py::test_model_notices*",
    "test_install.py*",
    "test_load_generator.py*",
    "test_many_feeds.py*",
    "test_many_tables.py::test_no_operation*",
    "test_open_files.py*",
    "test_peers.py::test_many_starts*",  # CI founds a cluster from the Kubernetes manifest, once
    "test_peers.py::*of_compose]",
    "test_production.py*",
    "test_query_limits.py*",
    "test_rebuilt_proxy.py::*[[]p* *]",  # CI resumes replication by `promote`
    "test_rebuilt_proxy.py::test_preview*",
    "test_rethinkdb_files.py*",
    "test_reverse_proxy.py*",
    "test_sharded_*",
    "test_site.py*",
    "test_soak.py*",
    "test_undo_orm.py*",
    "test_user_limits.py*",
    # Repetitions of a case that CI runs
    "test_backup_stores.py::*from_the_environment",
    "test_cutover_crashes.py::*-children]",
    "test_cutover_crashes.py::*-source]",
    "test_feed_order.py::*steps_down?soft]",
    "test_histories.py::test_constraints_agree_with_model",
    "test_histories.py::test_kept_tables*",
    "test_histories.py::test_erasure_follows_rows*",
    "test_index_reads.py::*4294967296]",
    "test_one_state.py::*cold_disk",
    "test_replication_clocks.py::*-3600]",
    "test_split_scans.py::*one_scan?3]",
)
"""Slow tests of features that cannot lose or corrupt data, and repetitions of tests that CI runs.

The only test of a guarantee about data does not belong here. A single case can also have the marker `extended`.
"""

PROMISES = (f"test_released_data.py::*{RELEASES[-1]}*]", "test_guides.py::*quick-start]", "test_public_surface.py*")
"""Exceptions that CI runs, so that what worked with the previous release keeps working."""

LONGEST = ("test_guides.py::*on_one_server", "test_sharded_recovery.py*", "test_change_stream_model.py*")
"""These start first. At the end of a run, they would leave all other workers idle for minutes."""

REAL_STARTS = (
    # Startup, shutdown, packaging, and the resources of a process
    "test_conversion.py::test_probes*",
    "test_bursts.py*",
    "test_clean_stop.py*",
    "test_daemon.py*",
    "test_deploy.py*",
    "test_dist.py*",
    "test_guides.py::*quick-start]",
    "test_idle_cursors.py::*memory_limit",
    "test_install.py*",
    "test_lifecycle.py*",
    "test_peers.py::test_many_starts*",
    "test_many_feeds.py*",
    "test_many_tables.py::test_no_operation*",
    "test_open_files.py*",
    "test_production.py*",
    "test_public_surface.py*",
    "test_query_limits.py*",
    "test_service_unit.py*",
    "test_soak.py*",
    "test_temporary_server.py*",
    "test_time_travel.py::test_killed_restore_leaves_nothing_and_can_be_repeated",
    "test_user_limits.py*",
    # Some tests of faults, since forks hide a missing import, and cannot be killed during the imports
    "test_changes.py::*random_kills",
    "test_chaos.py*",
    "test_cutover_faults.py*",
    "test_random_damage.py::*small_volume*",
    "test_rolling_upgrade.py*",
)
"""The tests whose servers and commands start as new interpreters. The others fork them: see `kit/forking/`."""

SLOW_RESTARTS = (
    "test_cluster.py::*linearizable*",
    "test_cutover_crashes.py*",
    "test_failover_drills.py*",
    "test_load_failover.py*",
    "test_lost_disk.py*",
    "test_replaced_members.py*",
    "test_replication_stress.py*",
    "test_runbooks.py*",
)
"""Tests of faults and failovers, in which a restart must take as long as it does in production."""


def matches(item, patterns):
    return any(fnmatchcase(f"{item.path.name}::{item.name}", pattern) for pattern in patterns)


def is_extended(item):
    return matches(item, EXTENDED) and not matches(item, PROMISES)


def is_left_to_upgrades(item):
    return matches(item, ("test_released_data.py*",)) and not matches(item, PROMISES)


def starts_first(item):
    return matches(item, LONGEST)


def needs_slow_restarts(item):
    return matches(item, SLOW_RESTARTS)


def needs_real_starts(item):
    return matches(item, REAL_STARTS)
