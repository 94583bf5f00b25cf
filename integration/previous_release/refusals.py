"""What this build refuses, fails or ends that the previous release did not.

A new refusal is right only where the release gave a wrong result, or had no such input. Each is listed under the test
of `test_healthy_cases.py` in which the most similar valid input succeeds while an application keeps writing. New
commands and terms, such as change streams, cannot break a program and are not listed.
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
    "test_feeds_of_the_leaders_state_stay_open": (
        "A feed on `vaults`, `sources` or `alert_targets` ends when the leader changes. It used to fall silent.",
    ),
    "test_follower_accepts_outdated_catalog_changes_and_soft_writes": (
        "`grant`, `sync` and writes to system tables need the leader even with read_mode='outdated'.",
        "A leader that is cut off acknowledges no soft write, and does not answer from its catalog.",
        "A change of the catalog that was prepared across an election is not proposed, but starts again or fails.",
    ),
    "test_branches_and_views_are_found_from_every_member": (
        "A command refuses a branch name that several other members have.",
        "A branch, view, job or connection on a member that does not respond is an error or a warning, not absent.",
        "A view on a damaged member cannot be read through another.",
    ),
    "test_plain_vault_is_copied_into_an_encrypted_one": ("An encrypted vault refuses an unencrypted object.",),
    "test_checks_pass_after_retention_has_deleted_backups": (
        "`verify` and `vault check` fail if a vault has lost history that its policy or a hold promises.",
        "A check of the storage fails if it cannot link the files, or cannot confirm a read error.",
    ),
    "test_value_selects_a_whole_atomic_query": (
        "`undo --value` needs valid JSON, exactly one `--field`, and members that all support it.",
        "`undo --value` may not select a part of an atomic query.",
    ),
    "test_undo_reverts_an_array_item_that_was_edited_since": (
        "An undo reports a conflict where an array item may have been replaced. It used to write into the new item.",
        "An undo skips a row whose ignored array position would change, and keeps the atomic query of a moved item.",
    ),
    "test_login_files_come_from_variables_unless_flags_name_them": (
        "A command fails if REWINDDB_CLIENT_PASSWORD_FILE or REWINDDB_CLIENT_TLS_CERT names no readable file.",
    ),
    "test_settings_of_a_running_member_pass_the_check": (
        "`--check-config` and a reload fail for a certificate with which a handshake fails.",
        "`--check-config` fails for cluster TLS settings or a `reset_password_file` with which a start would fail.",
        "Declared vaults and schedules need distinct names and readable files, and may name only declared vaults.",
    ),
    "test_snapshot_fits_on_a_small_disk": ("A member refuses a snapshot or a refill that would fill its disk.",),
    "test_repair_fits_on_a_small_disk": ("`repair` refuses to rebuild rows for which the disk has no room.",),
    "test_objects_in_an_instant_storage_class_are_used": (
        "Checks fail for objects in an archive storage class, and no incremental backup builds on them.",
    ),
    "test_ready_standby_takes_over_both_vaults": (
        "A standby whose server could not start is failing, and refuses its promotion.",
        "`--check-config` fails for a standby's settings on an ordinary data directory, and for the reverse.",
        "A recovery to a target before an erasure refuses the predecessor's positions.",
        "A promotion waits while a read error of the standby's disk is unconfirmed.",
        "Checks and drills fail for a successor's vault that lacks its predecessor's files.",
    ),
    "test_rebuilt_proxy_replicates_restores_and_undoes": (
        "A restore may not overwrite the source with a state from before a rebuilt proxy replicated again.",
        "`status` fails for as long as a rebuilt proxy does not replicate.",
        "After `promote` has resumed replication, another URL needs `replicate --replace` or `--new-address`.",
    ),
    "test_declared_vault_is_created_and_a_complete_copy_of_it_bootstraps": (
        "A declared vault's directory is not created on what may be an empty mount point.",
        "A bootstrap from an undeclared vault is refused if a declared one has later data.",
    ),
}
