"""Creates a long-running service only on a server that uses it, such as the delivery of alerts.

A service is in use if the settings or the catalog say so, which holds on every member alike. A write to one of its
system tables also starts it, so that a failure to load its code is the error of that write. Once started, it stays.
"""

import logging
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Final, cast

from twisted.internet.defer import ensureDeferred
from twisted.internet.threads import deferToThread

from rewinddb.model.errors import ReqlOpFailedError, RewindError
from rewinddb.model.issue import Issue
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.reql.context.env import Env
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.system_tables import SystemTable

NOT_LOADED: Final = "feature_not_loaded"


class OnDemand[T]:
    """Call `tick` once per second, and after a change that may put the service in use.

    Args:
        import_service: Imports the code, and returns the function that creates the service.

    Attributes:
        service: None until it has been started.
    """

    def __init__(
        self,
        server: ServerContext,
        feature: str,
        import_service: Callable[[], Callable[[], T]],
        is_in_use: Callable[[], bool],
    ) -> None:
        self._server = server
        self._feature = feature
        self._import_service = import_service
        self._is_in_use = is_in_use
        self._code = LateImport(feature, import_service, deferToThread)
        self._starting = BackgroundTask(f"loading the code for {feature}", level=logging.DEBUG)
        self._failure = ""
        self.service: T | None = None

    def declare(self, table: SystemTable, *, has_rows_while_unused: bool = False) -> None:
        """Adds a placeholder for a system table that the service adds when it starts."""

        def start(env: Env) -> None:
            wait_in_query(env, self._start())

        def before_use(env: Env) -> None:
            if has_rows_while_unused or self._is_in_use():
                start(env)

        self._server.system_tables.add_placeholder(table, before_use, before_write=start)

    def open(self) -> None:
        """Starts the service if it is in use. It blocks, so call it only while the server is being assembled."""
        if self._is_in_use():
            self.service = self._import_service()()

    def tick(self) -> None:
        if self.service is None and self._is_in_use():
            self._starting.start(self._start)

    async def start_if_in_use(self) -> None:
        """Raises RewindError."""
        if self.service is None and self._is_in_use():
            await self._start()

    async def _start(self) -> None:
        try:
            create = await self._code.load()
        except RewindError as error:
            if self._is_in_use() and not self._failure:
                self._starting.log.error("%s", error)
                self._failure = str(error)
            raise
        if self.service is None:
            self.service = create()

    def issues(self) -> Iterator[Issue]:
        if self.service is None and self._failure and self._is_in_use():
            yield Issue.critical(NOT_LOADED, self._feature, self._failure, {"feature": self._feature})


def wait_in_query[T](env: Env, loading: Coroutine[Any, Any, T]) -> T:
    """Suspends a query until a feature is loaded. Raises ReqlOpFailedError."""
    try:
        return cast(T, env.fibers.wait(ensureDeferred(loading)))
    except RewindError as error:
        raise ReqlOpFailedError(str(error)) from error
