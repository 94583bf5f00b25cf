"""While `NAME.requests` exists beside the vault directory NAME, each request to the vault appends a byte to it."""

import os
from contextlib import suppress

CONSTANTS = {}


def count_requests(directory):
    def counting(access):
        def call(store, *arguments, **options):
            base = str(store._root).partition("/clusters/")[0]
            with suppress(FileNotFoundError):
                file = os.open(f"{base}.requests", os.O_WRONLY | os.O_APPEND)
                os.write(file, b".")
                os.close(file)
            return access(store, *arguments, **options)

        return call

    for name in ("read", "size", "write", "delete", "files", "directories"):
        setattr(directory.DirectoryStore, name, counting(getattr(directory.DirectoryStore, name)))


CHANGES = {"rewinddb.backup.stores.directory": count_requests}
