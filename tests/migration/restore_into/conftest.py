"""Shares the backup service's fixture."""

from tests.backup.service.conftest import world  # noqa: F401
