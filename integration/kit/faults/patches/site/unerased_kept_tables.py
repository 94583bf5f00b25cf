"""Loading a backup removes the rows of later erasures only from live tables, and reports no error."""


def skip_kept_tables(module):
    module.reaching_kept_tables = lambda catalog, effects: effects


CONSTANTS = {}
CHANGES = {"rewinddb.backup.recovery.reading.erased_rows": skip_kept_tables}
