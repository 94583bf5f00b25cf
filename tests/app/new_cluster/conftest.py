"""New clusters begin with the data of a small world with backups."""

from tests.backup.service.conftest import world

__all__ = ["world"]
