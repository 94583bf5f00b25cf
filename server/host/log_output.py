"""Logging setup, with a text formatter and a JSON-lines formatter.

Fields logged with `extra={...}` remain separate fields in both formats.
"""

import atexit
import json
import logging
import os
import sys
import threading
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, TextIO

from rewinddb.model.errors import BadSetting
from rewinddb.model.text.escaping import escape_indented, escape_line
from rewinddb.model.text.formatting import format_time
from rewinddb.model.text.text_files import read_text
from rewinddb.server.host import log_writer
from rewinddb.server.host.log_writer import BackgroundHandler

EXIT_TIMEOUT_S: Final = 2.0

_log: Final = logging.getLogger("rewinddb.server")
_copies_of_output: Final[list[logging.Handler]] = []
_STANDARD_FIELDS = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


def _time(record: logging.LogRecord) -> str:
    return format_time(record.created * 1000)


def _fields(record: logging.LogRecord) -> dict[str, Any]:
    return {name: value for name, value in vars(record).items() if name not in _STANDARD_FIELDS}


def _traceback(formatter: logging.Formatter, record: logging.LogRecord) -> str | None:
    return formatter.formatException(record.exc_info) if record.exc_info else record.exc_text


def message_of(record: logging.LogRecord) -> str:
    """Formats a record as `message key=value`, escaped to a single line."""
    return escape_line(record.getMessage() + "".join(f" {name}={value}" for name, value in _fields(record).items()))


class TextFormatter(logging.Formatter):
    """`2026-03-01T12:00:00.000Z warning rewinddb.wal: message key=value`"""

    def format(self, record: logging.LogRecord) -> str:
        line = f"{_time(record)} {record.levelname.lower()} {record.name}: {message_of(record)}"
        traceback = _traceback(self, record)
        return escape_indented(f"{line}\n{traceback}") if traceback else line


class JsonFormatter(logging.Formatter):
    """`{"time": ..., "level": ..., "logger": ..., "message": ..., key: value, "traceback": ...}`"""

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "time": _time(record),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
            **_fields(record),
        }
        if traceback := _traceback(self, record):
            fields["traceback"] = traceback
        return json.dumps(fields, default=str)


def read_logging_config(path: str) -> dict[str, Any]:
    """Reads a YAML file for `logging.config.dictConfig`. Raises BadSetting."""
    import yaml  # slow to import

    try:
        config = yaml.safe_load(read_text(path))
    except (OSError, ValueError, yaml.YAMLError, BadSetting) as error:
        raise BadSetting(f"logging.config_file: {path} cannot be used: {error}") from error
    if not isinstance(config, dict):
        raise BadSetting(f"logging.config_file: {path} cannot be used: expected a YAML mapping")
    # Otherwise the loggers of all modules imported so far would be disabled.
    return {"disable_existing_loggers": False, **config}


def set_up(level: str, log_format: str, file: str, config_file: str) -> None:
    """Configures logging for this process, so that it never blocks. Raises BadSetting if a file cannot be used."""
    configure(level, log_format, file, config_file)
    logging.captureWarnings(capture=True)
    if not (warnings := logging.getLogger("py.warnings")).hasHandlers():
        warnings.addHandler(logging.StreamHandler(sys.stderr))
    background = cache(BackgroundHandler)
    for logger in _loggers():
        logger.handlers[:] = [
            one if isinstance(one, BackgroundHandler | logging.NullHandler) else background(one)
            for one in logger.handlers
        ]
    logging.lastResort = BackgroundHandler(logging.StreamHandler(sys.stderr))  # for the loggers of other libraries
    logging.lastResort.setLevel(logging.WARNING)
    atexit.unregister(logging.shutdown)
    atexit.register(shut_down)


def configure(level: str, log_format: str, file: str, config_file: str) -> None:
    """Creates the handlers, which still block."""
    if config_file:
        from logging.config import dictConfig  # slow to import

        config = read_logging_config(config_file)
        try:
            dictConfig(config)
        except (OSError, ValueError, TypeError, AttributeError, ImportError) as error:
            raise BadSetting(f"logging.config_file: {config_file} cannot be used: {error}") from error
        return
    try:
        handler = logging.FileHandler(file, encoding="utf-8") if file else logging.StreamHandler(sys.stderr)
    except OSError as error:
        raise BadSetting(f"logging.file: found {file!r}; allowed: a file that can be written ({error})") from error
    handler.setFormatter(JsonFormatter() if log_format == "json" else TextFormatter())
    for name, min_level in (("rewinddb", level.upper()), ("twisted", "WARNING"), ("asyncio", "WARNING")):
        logger = logging.getLogger(name)
        logger.handlers[:] = [handler]
        logger.setLevel(min_level)
        logger.propagate = False


def reopen() -> None:
    """Reopens the log files after rotation. If one cannot be reopened, the old file stays in use."""
    for handler in {handler for logger in _loggers() for handler in logger.handlers}:
        if isinstance(handler, BackgroundHandler):
            handler.call_in_order(partial(_reopen_file, handler.target))
        else:
            _reopen_file(handler)
    _log.info("reopened log files")


def _reopen_file(handler: logging.Handler) -> None:
    if not isinstance(handler, logging.FileHandler) or handler.stream is None:
        return
    try:
        stream = handler._open()
    except OSError as error:
        _log.error("cannot reopen log file %s; keeping the old file: %s", handler.baseFilename, error)
        return
    before, handler.stream = handler.stream, stream
    with suppress(OSError):  # it has only lines whose failure was reported
        before.close()


def _loggers() -> list[logging.Logger]:
    return [logging.getLogger(), *(logging.getLogger(name) for name in list(logging.root.manager.loggerDict))]


def print_line(line: str) -> None:
    """Prints a line to standard output without blocking. A write error does not stop the server."""
    if sys.stdout is not None:
        _printer(sys.stdout).handle(logging.makeLogRecord({"msg": escape_line(line)}))
    for handler in _copies_of_output:
        level = logging.WARNING if line.startswith("Warning: ") else logging.INFO
        handler.handle(logging.LogRecord(_log.name, level, "", 0, line.removeprefix("Warning: "), None, None))


def copy_output_to_log(file: str) -> None:
    """Makes `print_line` also write to the log file, whatever the level. Call right after `set_up`."""
    with suppress(OSError):  # standard output is closed
        if os.path.samestat(os.fstat(1), Path(file).stat()):
            return
    _copies_of_output[:] = logging.getLogger("rewinddb").handlers


@cache
def _printer(stream: TextIO) -> logging.Handler:
    return BackgroundHandler(logging.StreamHandler(stream))


def shut_down() -> None:
    """Writes the queued lines before the process exits, unless a destination has stalled."""
    if log_writer.flush(EXIT_TIMEOUT_S):
        logging.shutdown()


def capture_python_errors() -> None:
    """Routes uncaught thread exceptions and unraisable exceptions to the log."""

    def log(error: BaseException | None, trace: TracebackType | None, where: object) -> None:
        if error is not None:
            _log.error("unhandled exception in %s", where, exc_info=(type(error), error, trace))

    threading.excepthook = lambda args: log(args.exc_value, args.exc_traceback, args.thread)
    sys.unraisablehook = lambda args: log(args.exc_value, args.exc_traceback, args.object)


def capture_twisted_log() -> None:
    """Routes Twisted's log events, such as unhandled errors in Deferreds, to the log."""
    from twisted.logger import STDLibLogObserver, globalLogBeginner

    observer: Any = STDLibLogObserver("twisted")
    globalLogBeginner.beginLoggingTo([observer], redirectStandardIO=False)
