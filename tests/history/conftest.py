"""These tests use the fake server of the backup service."""

from tests.backup.service.conftest import world  # noqa: F401
