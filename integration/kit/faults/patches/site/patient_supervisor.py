"""A reader that has gone silent still gets connections, however long a busy machine takes to make them."""

CONSTANTS = {"rewinddb.server.readers.reader_handle": {"UNRESPONSIVE_TICKS": 1000}}
