"""Restores into the running server: past tables are built next to the live ones and then renamed into place.

    request        validates a request
    restore_work   runs the jobs of the table `restores`
    past           chooses the source: local checkpoints or a vault
    past_reader    receives rows from the child process
    writing        writes them through the log into a scratch database
    grants         permissions on restored tables
    dry_run        what a restore would change

No live table changes before the last step.
"""
