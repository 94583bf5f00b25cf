"""Runs the server process: installs the reactor, handles signals and determines the exit code.

The reactor is chosen here, before anything imports it. The process exits with code 0 after a signal, once running
queries have finished. It exits with code 1 and a message if it cannot start or after a fatal error, such as a failed
fsync.
"""

import asyncio
import gc
import logging
import os
import signal
import sys
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rewinddb.app.conversion.location import located_data
from rewinddb.app.daemonize import pid_file
from rewinddb.app.inherited import NOTHING_INHERITED, Inherited
from rewinddb.app.initial_data import check_initial_password
from rewinddb.app.launch import FOREGROUND, Launch
from rewinddb.app.standby.role import finish_promotion, is_standby
from rewinddb.app.storage_files import free_disk_space
from rewinddb.app.upgrades.runner import migrate
from rewinddb.conf.settings import Settings
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.issue import Issue
from rewinddb.operating_system.garbage_collector import COLLECTOR
from rewinddb.operating_system.open_files import raise_open_file_limit
from rewinddb.operating_system.paths import exists
from rewinddb.server import VERSION
from rewinddb.server.cluster.data_loss_guard import DataMissing
from rewinddb.server.data.deleted_log import LogDeleted
from rewinddb.server.host import log_output, log_writer
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.event_loop import GIL_SWITCH_INTERVAL_S, RECURSION_LIMIT, install_reactor
from rewinddb.server.host.heap import limit_malloc_arenas
from rewinddb.server.host.log_output import print_line
from rewinddb.server.host.ports import check_ports_free
from rewinddb.server.host.start_notice import notify_started
from rewinddb.server.host.systemd import attach_to_systemd, report_status
from rewinddb.server.host.tls import reload_certificates

if TYPE_CHECKING:
    from rewinddb.app.lifecycle import Lifecycle

log = logging.getLogger("rewinddb.server")

ERROR_GRACE_S = 2.0  # time for drivers to read their errors after a fatal error
FLUSH_TIMEOUT_S = 75.0  # time allowed for archiving and flushing at shutdown, in addition to the timeout for queries
FATAL_EXIT_TIMEOUT_S = 20.0  # shutdown limit after a fatal error; unflushed data is in the WAL
READY_FLUSH_TIMEOUT_S = 0.25  # lets the log get the warnings of startup before the ready line appears
FORCED_EXIT_TIMEOUT_S = 6.0  # shutdown limit after a second signal


def init_process(settings: Settings) -> None:
    """Applies process-wide settings. Raises BadSetting if logging cannot be set up."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # until there are files to reopen
    _exit_on_sigterm()
    gc.disable()  # startup objects are long-lived, and scanning them takes a tenth of the startup time
    sys.setrecursionlimit(RECURSION_LIMIT)
    sys.setswitchinterval(GIL_SWITCH_INTERVAL_S)
    limit_malloc_arenas()
    raise_open_file_limit()
    section = settings.logging
    log_output.set_up(section.level, section.format, section.file, section.config_file)
    log_output.capture_python_errors()


def run(settings: Settings, launch: Launch = FOREGROUND) -> int:
    """Runs a server and returns its exit code. Raises RewindError if it cannot start."""
    attach_to_systemd()
    try:
        location = launch.locate(settings)
    except RewindError as error:
        file = Path(settings.logging.file).resolve()
        if exists(file) or Path(settings.server.data_dir).resolve() not in file.parents:  # it gets no new file
            init_process(settings)
            _log_failed_start(settings, error)
        raise
    settings = launch.prepare_files(settings)
    with pid_file(launch.pid_file):
        init_process(settings)
        if settings.logging.file and not settings.logging.config_file and (launch.is_daemon or launch.is_rethinkdb):
            log_output.copy_output_to_log(settings.logging.file)
        try:
            _say(f"Running rewinddb {VERSION}...")
            for warning in location.warnings:
                _say(f"Warning: {warning}")
            with located_data(settings, location, _say) as located:
                return _run(located, launch.own_files(settings), location.unused)
        except RewindError as error:
            _log_failed_start(settings, error)
            raise


def _say(line: str) -> None:
    """Prints a line about the start or the stop, which is also the service's status until the next one."""
    print_line(line)
    report_status(line)


def _log_failed_start(settings: Settings, error: RewindError) -> None:
    report_status(f"The server could not start: {error}")
    if _has_own_log(settings):
        log.critical("the server could not start: %s", error)
    log_writer.flush(log_output.EXIT_TIMEOUT_S)  # before the caller prints the error


def _has_own_log(settings: Settings) -> bool:
    """Whether the log may go elsewhere than to standard error. The cause of a failed start belongs in both."""
    return bool(settings.logging.file or settings.logging.config_file)


def _run(settings: Settings, own_files: list[Path], unused_data: Issue | None) -> int:
    check_initial_password(settings)
    path = Path(settings.server.data_dir)
    if not exists(path / "identity.json"):
        check_ports_free(settings)  # first, so that a failed start leaves no directory behind
    directory = DataDirectory(path, own_files)
    migrate(directory)
    if not directory.has_cluster and not settings.server.name:  # `create` may have stored a name
        settings = replace(settings, server=replace(settings.server, name=directory.identity.name))
    if directory.is_new:
        _say(f"Initializing directory {directory.path}")
    cluster, follows_vault = settings.cluster, is_standby(settings.bootstrap, directory)
    is_separating = cluster.as_new_cluster or directory.identity.is_separating
    if cluster.join:
        from rewinddb.server.cluster.join import join

        if is_separating:
            raise BadSetting("cluster.as_new_cluster and a token in cluster.join are both set; set only one of them")
        settings = join(settings, directory, _say)
    loop = install_reactor()
    if is_separating or cluster.peers or (settings.bootstrap.vault and not directory.has_cluster):
        from rewinddb.app.cluster_startup import resolve_cluster
        from rewinddb.server.cluster.startup_ports import StartupInterrupted

        try:
            if follows_vault:
                from rewinddb.app.standby.startup import follow_until_promoted

                follow_until_promoted(settings, directory, loop, _say)
            if cluster.peers or not follows_vault:
                settings = resolve_cluster(settings, directory, loop, _say)
        except StartupInterrupted:
            _say("Server got a signal before it had a cluster; shutting down...")
            return 0
    if directory.is_own_cluster and not settings.cluster.as_new_cluster:
        from rewinddb.app.cluster_startup import note_absent_flag

        note_absent_flag(directory, _say)
    if directory.identity.doubt:
        raise DataMissing(directory.identity.doubt)
    _say(f"Loading data from directory {directory.path}")
    free_disk_space(directory)
    try:
        return Daemon(settings, directory, loop, unused_data=unused_data).run()
    finally:
        directory.close()


def _exit_on_sigterm() -> None:
    """Makes SIGTERM exit during startup. PID 1 in a container would otherwise ignore it."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))


class Daemon:
    """Runs one server in this process. `inherited` holds the resources passed by a parent server."""

    def __init__(
        self,
        settings: Settings,
        directory: DataDirectory,
        loop: asyncio.AbstractEventLoop,
        inherited: Inherited = NOTHING_INHERITED,
        unused_data: Issue | None = None,
    ) -> None:
        from twisted.internet import reactor

        from rewinddb.app.assembly import Assembly
        from rewinddb.app.lifecycle import Lifecycle

        self._settings = settings
        self._directory = directory
        self._loop = loop
        self._reactor: Any = reactor
        self._exit_code = 0
        self._is_ready = self._is_stopping = self._has_failed = False
        self.assembly = Assembly(
            settings,
            directory,
            reactor=reactor,
            loop=loop,
            on_fatal=self.fail,
            inherited=inherited,
            unused_data=unused_data,
        )
        self._server: Lifecycle = Lifecycle(self.assembly)

    def refuse_writes(self, reason: str) -> None:
        """Makes the server read-only. `reason` is the error message for writes."""
        self.assembly.replica.admission.set_refusal(self, reason)

    def run(self) -> int:
        """Starts the server, serves until it stops, and returns the exit code."""
        for number in (signal.SIGTERM, signal.SIGINT):
            self._loop.add_signal_handler(number, self.stop, number.name)
        self._loop.add_signal_handler(signal.SIGHUP, self.reopen)
        self._reactor.callWhenRunning(self._start)
        self._reactor.run(installSignalHandlers=False)
        self._server.close()
        log.info("stopped", extra={"exit_code": self._exit_code})
        return self._exit_code

    def stop(self, reason: str) -> None:
        """Shuts down gracefully. A second call does not wait for queries."""
        if self._is_stopping:
            self._force_exit_after(FORCED_EXIT_TIMEOUT_S)
            self._reactor.callLater(0, self._stop_reactor)
            return
        _say(f"Server got {reason}; shutting down...")
        self._drain()

    def _drain(self) -> None:
        self._is_stopping = True
        timeout_s = self._settings.server.shutdown_timeout_ms / 1000
        self._force_exit_after(timeout_s + FLUSH_TIMEOUT_S)
        drained = self._server.drain(timeout_s)
        drained.addCallbacks(lambda _: self._stop_reactor(), lambda failure: self._fail(failure.value))

    def reopen(self) -> None:
        """Reopens log files and reloads certificates."""
        log_output.reopen()
        reload_certificates()
        self._server.reopen()

    def fail(self, error: Exception) -> None:
        """Shuts down with exit code 1 after a fatal error. Thread-safe."""
        self._reactor.callFromThread(self._fail, error)

    def _start(self) -> None:
        COLLECTOR.start()
        self._server.start().addCallbacks(lambda _: self._announce(), lambda failure: self._fail(failure.value))

    def _announce(self) -> None:
        if self._is_stopping:
            return
        finish_promotion(self._directory)
        self.assembly.features.declared_backups.log_new_issues()
        log_writer.flush(READY_FLUSH_TIMEOUT_S)
        for line in self._server.announcements():
            self._server.note(line)
            print_line(line)
        self._is_ready = True
        report_status("Server ready")
        notify_started()

    def _fail(self, error: BaseException) -> None:
        if self._has_failed:
            return
        self._exit_code = 1
        is_known = isinstance(error, RewindError)
        log.critical("fatal error, shutting down: %s", error, exc_info=None if is_known else error)
        report_status(f"Fatal error: {error}")
        if not self._is_ready and _has_own_log(self._settings):
            print_line(f"The server could not start: {error}")
        if isinstance(error, LogDeleted):
            if not self._is_stopping:
                self._drain()
            return
        self._has_failed = True
        self._force_exit_after(FATAL_EXIT_TIMEOUT_S)
        if self._is_stopping:
            self._reactor.callLater(ERROR_GRACE_S, self._stop_reactor)  # the shutdown in progress still needs it
            return
        self._is_stopping = True
        try:
            self._server.abandon(error, ERROR_GRACE_S).addBoth(lambda _: self._stop_reactor())
        except Exception:
            log.exception("the server could not shut down cleanly")
            self._stop_reactor()

    def _force_exit_after(self, seconds: float) -> None:
        """Forces an exit after `seconds`, because a thread blocked on a failed disk could hang the process forever."""

        def end() -> None:
            time.sleep(seconds)  # in some builds of Python, a step of the system clock would end a `Timer` early
            log.critical("the server did not exit within %.0f s: a disk may be unresponsive", seconds)
            log_output.shut_down()
            os._exit(1)

        threading.Thread(target=end, daemon=True).start()

    def _stop_reactor(self) -> None:
        if self._reactor.running:
            self._reactor.stop()
