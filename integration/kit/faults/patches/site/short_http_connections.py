"""A ReQL connection over HTTP expires after four idle seconds."""

CONSTANTS = {"rewinddb.proxy.web.http_reql": {"TIMEOUT_S": 4}}
