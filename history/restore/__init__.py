"""Restores into the running server: past tables are built next to the live ones and then renamed into place.

    request          the table `restores`, its documents and their validation
    restore_runner   runs the jobs of the table `restores`
    history_reader   chooses the source: local checkpoints or a vault
    row_receiver     receives rows from the worker process
    job_space        ends a job before its rows cost any history
    writing          writes them through the log into a scratch database
    index_builds     builds the indexes of large tables on all cores, on every member
    grants           permissions on restored tables

No live table changes before the last step.
"""
