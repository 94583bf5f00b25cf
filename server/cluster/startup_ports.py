"""The ports that a server listens on before it has a cluster, and the event loop that serves them meanwhile."""

import asyncio
import signal
from collections.abc import Callable, Coroutine
from typing import Any

from twisted.internet.defer import Deferred, ensureDeferred, maybeDeferred
from twisted.internet.protocol import Factory

from rewinddb.conf.settings import Cluster, Driver, Http, Settings
from rewinddb.proxy.sockets import TwistedPort
from rewinddb.server.cluster.links import cluster_certificate
from rewinddb.server.host.ports import cannot_listen
from rewinddb.server.host.start_notice import notify_started
from rewinddb.server.host.tls import load_certificate


class StartupInterrupted(Exception):
    """The server received SIGTERM or SIGINT before it had a cluster."""


class StartupPorts:
    """Serves the ports during startup. The reactor is installed but not running, so `run` drives its event loop."""

    def __init__(
        self, settings: Settings, loop: asyncio.AbstractEventLoop, reactor: Any, say: Callable[[str], None]
    ) -> None:
        self.settings = settings
        self.loop = loop
        self.reactor = reactor
        self.say = say
        self.numbers: dict[str, int] = {}  # of the ports that were opened, by section of the settings

    def run[T](
        self,
        work: Coroutine[Deferred[Any], Any, T],
        cluster_factory: Factory | None = None,
        *,
        driver_factory: Factory | None = None,
        pages: Callable[[str], Any] | None = None,
        announce: bool = True,
    ) -> T:
        """Runs `work` while the HTTP port answers health probes and `cluster_factory` serves the cluster port.

        `pages` replaces the probes: it returns the root resource for a URL prefix. Without `announce`, nothing is
        printed, and the start does not count as complete. Raises StartupInterrupted or RewindError.
        """
        cluster, http = self.settings.cluster, self.settings.http
        ports = []
        try:
            if cluster_factory is not None:
                tls = cluster_certificate(cluster.tls)
                ports.append(self._listen("other servers", "cluster", cluster, tls, cluster_factory))
            if driver_factory is not None:
                driver = self.settings.driver
                tls = load_certificate(driver.tls.certificate_file, driver.tls.key_file, driver.tls.ca_file)
                ports.append(self._listen("drivers", "driver", driver, tls, driver_factory))
                if announce:
                    self.say(f"Refusing client driver connections on port {ports[-1].number}")
            if http.enabled:
                from rewinddb.proxy.web.probes import ProbesOnly, probes_site  # Twisted's web server is slow to import

                tls = load_certificate(http.tls.certificate_file, http.tls.key_file, http.tls.ca_file)
                path = "".join(f"/{part}" for part in http.path.split("/") if part)
                site = probes_site((pages or ProbesOnly)(path), self.reactor)
                ports.append(self._listen("HTTP", "http", http, tls, site))
                if announce and pages is not None:
                    self.say(f"Serving health probes and metrics on port {ports[-1].number}")
            if announce and (cluster_factory is not None or driver_factory is not None):
                notify_started()  # it waits for other servers or an operator
            return self._until_done(work)
        finally:
            work.close()
            for port in ports:
                self.loop.run_until_complete(maybeDeferred(port.stopListening).asFuture(self.loop))

    def sleep(self, seconds: float) -> Deferred[None]:
        return self.deferred(asyncio.sleep(seconds))

    def deferred[T](self, work: Coroutine[Any, Any, T]) -> Deferred[T]:
        """Runs an asyncio coroutine as a Deferred."""
        return Deferred.fromFuture(self.loop.create_task(work))

    def _until_done[T](self, work: Coroutine[Deferred[Any], Any, T]) -> T:
        running = ensureDeferred(work)
        future = running.asFuture(self.loop)
        handlers = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
        for number in handlers:
            self.loop.add_signal_handler(number, future.cancel)
        try:
            return self.loop.run_until_complete(future)
        except asyncio.CancelledError:
            raise StartupInterrupted from None
        finally:
            for number, handler in handlers.items():
                self.loop.remove_signal_handler(number)
                signal.signal(number, handler)

    def _listen(
        self, description: str, section: str, section_settings: Cluster | Driver | Http, tls: Any, factory: Factory
    ) -> TwistedPort:
        try:
            port = TwistedPort(self.reactor, section_settings.addresses, section_settings.port, factory, tls)
        except OSError as error:
            raise cannot_listen(description, section, section_settings.address, section_settings.port, error) from error
        self.numbers[section] = port.number
        return port
