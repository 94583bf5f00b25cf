"""Shares the proxy's fixture."""

from tests.proxy.conftest import serving  # noqa: F401
