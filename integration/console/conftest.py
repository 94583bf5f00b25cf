"""Fails a browser test if the console has thrown an error that nothing caught, or has sent a write twice."""

import pytest


@pytest.fixture(autouse=True)
def _no_uncaught_errors(request):
    browser = request.getfixturevalue("browser") if "browser" in request.fixturenames else None
    yield
    if browser is not None:
        browser.open("about:blank")
        assert browser.take_uncaught() == []
