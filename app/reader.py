"""The entry point of a reader process. Adds the authentication of replicated users to `server.readers.process`."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from rewinddb.server.readers import process

if TYPE_CHECKING:
    from rewinddb.model.catalog import Catalog
    from rewinddb.proxy.delegated_login import AuthServers


def _source_logins(catalog: Callable[[], Catalog]) -> AuthServers:
    from rewinddb.migration.replication.logins import SourceLogins  # only after the reactor is installed

    return SourceLogins(catalog)


def main() -> None:
    process.main(_source_logins)


if __name__ == "__main__":
    main()
