"""Compares a branch with its state at creation, or with another branch.

    service   the system table `branch_diffs`; links the current rows and starts the worker
    ancestry  which logs hold all writes between two branches
    job       the worker, which combines the following
    schema    pairs the tables, and compares indexes, write hooks and settings
    rows      compares the rows of a table
    report    the result

States are compared, at the keys that those logs name. So the cost follows the change, and a row that was changed and
changed back is no difference.
"""
