from tests.proxy.conftest import serving  # noqa: F401
