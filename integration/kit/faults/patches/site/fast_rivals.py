"""While a vault is paused, the others are checked for rivals every five seconds."""

CONSTANTS = {"rewinddb.backup.service.succession.rivals": {"PAUSED_CHECK_INTERVAL_S": 5.0}}
