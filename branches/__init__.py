"""Branches: writable copies of the whole database, each a server of its own beside this one.

    table     the system table `branches`            request   what a row asks for
    service   makes, resets and drops them           record    what is kept of each, and where
    founding  rows of a moment as a data folder      disk      what they take
    branch    one of them: port, process, state      process   starts its process and talks to it

`process/branch_preloaded` and `branch_serving` run in that process.

One rule: a branch shares files with its server that neither of them ever changes, and nothing else: no ids, no vaults,
no schedules, no cluster.
"""
