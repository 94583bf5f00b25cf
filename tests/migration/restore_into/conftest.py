from tests.backup.service.conftest import world  # noqa: F401
