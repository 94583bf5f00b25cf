"""Local checkpoints, which allow point-in-time recovery without a vault.

    lifecycle   takes checkpoints periodically and deletes old ones
    policy      when one is due, and which to delete
    directory   their files and disk usage

Checkpoints are deleted first when disk space runs low.
"""
