"""Local checkpoints, which allow point-in-time recovery without a vault.

    keeper              takes checkpoints periodically and deletes old ones
    policy              when one is due, and which to delete
    folder              their files and disk usage
    checkpoint_wiring   assembly into a server

Checkpoints are deleted first when disk space runs low.
"""
