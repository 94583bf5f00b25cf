"""What this build refuses, fails or ends that the previous release did not.

A new refusal is right only where the release gave a wrong result, or had no such input. Each is listed under the test
of `test_healthy_cases.py` in which the most similar valid input succeeds while an application keeps writing. New
commands and terms cannot break a program and are not listed.
"""

REFUSALS = {
    "test_status_passes_on_every_member": ("`status` and `/health/ready` fail for a member that is slow or stalled.",),
    "test_unread_cursors_and_feeds_wait_for_their_client": (
        "At the memory limit, an open cursor fails, and a feed overflows before its queue is full.",
    ),
    "test_burst_of_reads_of_the_past_is_answered": ("A user's 8,001st waiting read of the past is refused.",),
    "test_grant_on_a_database_opens_the_past_of_its_dropped_table": (
        "A grant on a database does not open the past of a dropped one with the same name.",
    ),
}
