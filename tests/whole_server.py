"""Runs a whole server in the test process, for tests that use the official driver.

The driver and the commands block, so such a test runs in a thread while the reactor serves it:

    @in_thread
    def test_insert(server):
        server.ask(r.table("t").insert({}))
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import replace
from functools import wraps
from pathlib import Path
from typing import Any

import pytest_twisted
from rethinkdb import r

from rewinddb.app.assembly import Assembly
from rewinddb.app.lifecycle import Lifecycle
from rewinddb.conf.settings import Settings
from rewinddb.server.host.data_directory import DataDirectory


class WholeServer:
    def __init__(self, assembly: Assembly) -> None:
        self.assembly = assembly

    @property
    def port(self) -> int:
        return self.assembly.listener.port

    def connect(self, **options: Any) -> Any:
        """Opens a connection with the official driver."""
        return r.connect(host="127.0.0.1", port=self.port, **options)

    def ask(self, *queries: Any, **options: Any) -> Any:
        """Runs queries and returns the last result, with a sequence as a list."""
        with self.connect() as connection:
            for query in queries:
                answer = query.run(connection, **options)
            return answer if isinstance(answer, list | dict | str | int | float | None) else list(answer)


def in_thread(test: Callable[..., None]) -> Any:
    """Runs a test in a thread."""

    @wraps(test)
    async def run(*arguments: Any, **fixtures: Any) -> None:
        from twisted.internet.threads import deferToThread  # imported late, so that pytest-twisted installs the reactor

        await deferToThread(test, *arguments, **fixtures)

    return pytest_twisted.ensureDeferred(run)


@contextmanager
def whole_server(folder: Path) -> Iterator[WholeServer]:
    """Starts a server on free ports of 127.0.0.1, and stops it."""
    from twisted.internet import reactor

    settings = Settings()
    settings = replace(
        settings,
        driver=replace(settings.driver, port=0),
        http=replace(settings.http, enabled=False),
        cluster=replace(settings.cluster, port=0),
    )
    fatal: list[Exception] = []
    data = DataDirectory(folder)
    loop = reactor._asyncioEventloop  # type: ignore[attr-defined]
    assembly = Assembly(settings, data, reactor=reactor, loop=loop, on_fatal=fatal.append)
    lifecycle = Lifecycle(assembly)
    pytest_twisted.blockon(lifecycle.start())
    yield WholeServer(assembly)
    pytest_twisted.blockon(lifecycle.drain(1.0))
    lifecycle.close()
    data.close()
    assert fatal == []
