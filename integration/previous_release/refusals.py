"""What this build refuses, fails or ends that the previous release did not.

A new refusal is right only where the release gave a wrong result, or had no such input. Each is listed under the test
of `test_healthy_cases.py` in which the most similar valid input succeeds while an application keeps writing. New
commands and terms cannot break a program and are not listed.
"""

REFUSALS = {
    "test_repairs_and_deletions_fit_beside_the_reserve": (
        "A job fails if its scratch files would leave the server short of disk space.",
        "Rows cannot be deleted once half of the disk's reserve is used, and unflushed writes count as used.",
    ),
    "test_cluster_writes_on_with_one_full_follower": (
        "The leader refuses writes if it has no majority without members whose disks are full.",
    ),
    "test_small_queries_run_in_a_container_that_others_have_filled": (
        "A large query is aborted when the processes of its container hold seven eighths of the limit.",
    ),
    "test_last_release_joins_after_the_drop_of_a_small_table": (
        "A server of an earlier version cannot join a cluster that has kept a dropped table.",
    ),
}
