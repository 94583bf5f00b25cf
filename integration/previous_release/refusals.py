"""What this build refuses, fails or ends that the previous release did not.

A new refusal is right only where the release gave a wrong result, or had no such input. Each is listed under the test
of `test_healthy_cases.py` in which the most similar valid input succeeds while an application keeps writing. New
commands and terms cannot break a program and are not listed.
"""

REFUSALS = {
    "test_checks_pass_for_an_alias_of_the_vault_and_for_staging_with_its_own": (
        "`drill` and `status` fail if the `bootstrap` settings would not recover the cluster.",
        "`status` fails if the settings mention a key for a vault that has none.",
        "A server that has twice seen the vault's cluster write waits for a demotion or a restart.",
    ),
    "test_survivor_with_every_write_is_promoted": (
        "If a survivor lacks archived writes, `status` and the vault's URL fail until `promote --discard`.",
    ),
    "test_undo_reverts_an_array_item_that_was_edited_since": (
        "An undo skips a row whose ignored array position would change, and keeps the atomic query of a moved item.",
    ),
    "test_settings_of_a_running_member_pass_the_check": (
        "`--check-config` and a reload fail for a certificate that has expired, or with which a handshake fails.",
    ),
    "test_ready_standby_takes_over_both_vaults": (
        "A recovery to a target before an erasure refuses the predecessor's positions.",
    ),
}
