"""The options of a server's process that are not settings, and the files that it writes besides its data."""

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from msgspec import Struct

from rewinddb.app.conversion.location import Location, locate
from rewinddb.app.daemonize import switch_user
from rewinddb.conf.settings import Settings
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.server.host.log_output import print_line, read_logging_config
from rewinddb.server.host.rethinkdb_files import LOG_FILE


class Launch(Struct, frozen=True, kw_only=True):
    """How a server was started.

    Attributes:
        is_rethinkdb: with RethinkDB's command line or configuration file.
        expects_directory: in a way in which RethinkDB does not create a data directory.
        overridden_data_dir: `server.data_dir` of the settings file, if a flag has replaced it.
    """

    pid_file: str = ""
    user: str = ""
    group: str = ""
    is_daemon: bool = False
    is_rethinkdb: bool = False
    expects_directory: bool = False
    overridden_data_dir: str = ""

    def own_files(self, settings: Settings) -> list[Path]:
        """Returns the configured log and PID files."""
        section = settings.logging
        names = [self.pid_file, section.file, section.audit_file]
        if section.config_file:
            with suppress(BadSetting, AttributeError):  # setting up the log reports it
                handlers = read_logging_config(section.config_file).get("handlers", {})
                names += [handler.get("filename") for handler in handlers.values()]
        return [Path(str(name)) for name in names if name]

    def locate(self, settings: Settings) -> Location:
        """Raises RewindError."""
        location = locate(settings, self.own_files(settings), expects_directory=self.expects_directory)
        used, ignored = Path(settings.server.data_dir).absolute(), Path(self.overridden_data_dir).absolute()
        if not self.overridden_data_dir or os.path.realpath(used) == os.path.realpath(ignored):
            return location
        warning = (
            f"The settings file has the data directory {ignored}, but the command line overrides it with {used}. "
            "Change --data-dir, or delete server.data_dir. Under systemd, the flag is in the unit's ExecStart, and "
            "another directory must also be in its ReadWritePaths."
        )
        return replace(location, warnings=(warning, *location.warnings))

    def switch_user(self, settings: Settings) -> None:
        """Gives a new data directory to the user and group, if any, and switches to them. Raises RewindError."""
        if self.user or self.group:
            directory = None
            with suppress(RewindError):  # it is raised again for that user, who may have other permissions
                self.locate(settings)
                directory = Path(settings.server.data_dir)
            switch_user(self.user, self.group, directory)

    def prepare_files(self, settings: Settings) -> Settings:
        """Chooses a daemon's log file, and creates the data directory if the log or the PID file is to be in it."""
        directory, section = Path(settings.server.data_dir).absolute(), settings.logging
        needs_log = self.is_daemon and not section.file and not section.config_file
        if needs_log or any(file.parent.resolve() == directory.resolve() for file in self.own_files(settings)):
            with suppress(OSError):  # opening the file or the data directory reports it
                directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        if not needs_log:
            return settings
        file = directory / LOG_FILE
        try:
            os.close(os.open(file, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644))
        except OSError as error:
            print_line(f"Warning: cannot write {file}: {error.strerror}. To keep the log, pass --log-file.")
            return settings
        return replace(settings, logging=replace(section, file=str(file)))


FOREGROUND: Final = Launch()
