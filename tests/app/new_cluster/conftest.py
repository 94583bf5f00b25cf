"""New clusters start from the data of a test server with backups."""

from tests.backup.service.conftest import world

__all__ = ["world"]
