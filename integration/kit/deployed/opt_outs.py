"""The tests of one server that do not run on the deployment, each with its reason.

A different answer is no reason: it is a bug. A pattern is matched against `FILE::TEST`, as in `suites.py`.
"""

from integration.suites import matches

OPT_OUTS = {
    "it needs a browser or the web port": (
        "test_console*",
        "test_drivers_web.py*",
        "test_reverse_proxy.py*",
        "test_web.py*",
    ),
    "it is about starting, stopping or replacing one process": (
        "test_clean_stop.py*",
        "test_conversion.py*",
        "test_crash.py*",
        "test_deploy.py*",
        "test_failover*",
        "test_forking.py*",
        "test_handover.py*",
        "test_healthy_cases.py*",
        "test_install.py*",
        "test_killed_rethinkdb.py*",
        "test_lifecycle.py*",
        "test_released_data.py*",
        "test_replaced_members.py*",
        "test_replication_stress.py*",
        "test_resumed_feeds.py::*after_a_crash",
        "test_rethinkdb_files.py*",
        "test_standby.py*",
    ),
    "it is about the disk of one server": (
        "test_branch_history.py*",
        "test_branches.py*",
        "test_checkpoints.py::*key_filters*",
        "test_copied_directory.py*",
        "test_deleted_log.py*",
        "test_disk.py*",
        "test_erasure.py::test_no_reader_of_the_past*",
        "test_lost_disk.py*",
        "test_past_queries.py::test_table_is_rebuilt_only*",
        "test_slow_disk.py*",
    ),
    "it is about the memory, files or reader processes of one server": (
        "test_cluster_limits.py*",
        "test_many_feeds.py*",
        "test_open_files.py*",
        "test_query_limits.py*",
        "test_readers.py*",
        "test_soak.py*",
        "test_split_scans.py*",
        "test_user_limits.py*",
    ),
    "it compares arrival times on two connections, whose order a balancer does not keep": ("test_feed_order.py*",),
    "the driver's gevent and Twisted loops have no working TLS": (
        "test_drivers.py::*gevent]",
        "test_drivers.py::*twisted]",
    ),
    "it configures TLS itself": ("test_replication_faults.py::test_source_with_tls", "test_tls.py*"),
    "its server is a proxy, so the logins are those of another server": (
        "test_older_source.py::test_proxy_relays*",
        "test_sharded_source.py*",
    ),
    "its client cannot be given the certificate and the password": (
        "test_beside_rethinkdb.py::*requires_empty_servers",
        "test_drivers_js.py*",
        "test_load_generator.py*",
        "test_source_jobs.py::test_proxy_of_another_cluster*",
    ),
}

OWN_VAULTS = (
    "test_backup*",
    "test_change_stream.py::*retains_the_log*",  # a follower retains up to 64 MB of archived log for a vault
    "test_checkpoints.py*",
    "test_erasure.py*",
    "test_hanging_vault.py*",
    "test_incremental_backups.py*",
    "test_interrupted_jobs.py*",
    "test_narrow_advice.py*",
    "test_past_queries.py*",
    "test_time_travel.py*",
)
"""Tests that decide themselves which vaults there are. Their deployment starts without one."""


def opt_out_reason(item):
    return next((reason for reason, tests in OPT_OUTS.items() if matches(item, tests)), None)


def has_own_vault(item):
    return matches(item, OWN_VAULTS)
