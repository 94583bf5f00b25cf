"""A vault stays without a base backup until the test takes one, as while the first one takes hours."""

CONSTANTS = {}
CHANGES = {
    "rewinddb.backup.service.automatic_backups": lambda module: setattr(module.AutomaticBackups, "tick", lambda _: None)
}
