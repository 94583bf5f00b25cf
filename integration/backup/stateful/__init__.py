"""A stateful model test of the assembled server: undo, restore, time travel, branches and vaults.

Hypothesis generates histories of commands. Each command goes to a real server through the driver, the system tables or
the command line, and to an in-memory model that imports nothing from the product. After every step the server's
tables, hooks and permissions must equal the model's, so nothing can change that a command did not announce.

    oracle        the model: tables with every version of every row, queries, grants, snapshots
    undo_oracle   which results of an undo are acceptable for one row
    operations    the writes, as ReQL and as Python
    server        the server under test, shared by many histories
    machine       the base class of all rules, the invariants, and the `step` decorator
    rules/        one module per group of commands
    runner        combines the groups and runs Hypothesis
    tour          runs histories until every rule has run
    reuse         a model of its own: restores in place beside writers, each compared with a copy
    customers     a model of its own: repairs with `where` and `tags` on three servers

Odd seeds run on an aged server (`integration/kit/aging.py`), with the rules of `rules/aging`.

To add a command, write a method with `@step` in a module of `rules/`; list a new module's class in `runner.GROUPS`.
Describe the command with `self.log`, run it, update `self.model`, and call `self.commit` if anything was written.

`python -m integration.backup.stateful --help` lists the options for long runs and for testing another build.
"""
