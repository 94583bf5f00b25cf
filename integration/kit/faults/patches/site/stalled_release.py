"""Never releases a kept table, which prolongs the time between a reason for its release and the log entry."""


def stall(module):
    module.KeptTables.tick = lambda self: None


CONSTANTS = {}
CHANGES = {"rewinddb.backup.service.kept_tables": stall}
