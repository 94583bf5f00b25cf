"""Logging setup, with a text formatter and a JSON-lines formatter.

Fields logged with `extra={...}` remain separate fields in both formats.
"""

from __future__ import annotations

import json
import logging
import re
import sys
import threading
from types import TracebackType
from typing import Any, Final

from rewinddb.model.errors import BadSetting
from rewinddb.model.escaping import escape_indented, escape_line
from rewinddb.model.formatting import format_time
from rewinddb.model.text_files import read_text

_log: Final = logging.getLogger("rewinddb.server")
_STANDARD_FIELDS = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


def _time(record: logging.LogRecord) -> str:
    return format_time(record.created * 1000)


def _fields(record: logging.LogRecord) -> dict[str, Any]:
    return {name: value for name, value in vars(record).items() if name not in _STANDARD_FIELDS}


def message_of(record: logging.LogRecord) -> str:
    """Formats a record as `message key=value`, escaped to a single line."""
    return escape_line(record.getMessage() + "".join(f" {name}={value}" for name, value in _fields(record).items()))


class TextFormatter(logging.Formatter):
    """`2026-03-01T12:00:00.000Z warning rewinddb.wal: message key=value`"""

    def format(self, record: logging.LogRecord) -> str:
        line = f"{_time(record)} {record.levelname.lower()} {record.name}: {message_of(record)}"
        return escape_indented(f"{line}\n{self.formatException(record.exc_info)}") if record.exc_info else line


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
        if record.exc_info:
            fields["traceback"] = self.formatException(record.exc_info)
        return json.dumps(fields, default=str)


_FORMER_FORMATTERS: Final = re.compile(r"(\(\):\s*[\"']?)(?:server\.logs|rewinddb\.server\.monitoring\.log_output)\.")
"""Matches the module paths by which logging configurations of released versions name the formatters."""


def read_logging_config(path: str) -> dict[str, Any]:
    """Reads a YAML file for `logging.config.dictConfig`. Raises BadSetting."""
    import yaml  # slow to import

    try:
        text = _FORMER_FORMATTERS.sub(rf"\1{__name__}.", read_text(path))
        config = yaml.safe_load(text)
    except (OSError, ValueError, yaml.YAMLError, BadSetting) as error:
        raise BadSetting(f"logging.config_file: {path} cannot be used: {error}") from error
    if not isinstance(config, dict):
        raise BadSetting(f"logging.config_file: {path} cannot be used: expected a YAML mapping")
    # Otherwise the loggers of all modules imported so far would be disabled.
    return {"disable_existing_loggers": False, **config}


def set_up(level: str, log_format: str, file: str, config_file: str) -> None:
    """Configures logging for this process. Raises BadSetting if a file cannot be used."""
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
    loggers = [logging.getLogger(), *(logging.getLogger(name) for name in logging.root.manager.loggerDict)]
    handlers = {handler for logger in loggers for handler in logger.handlers}
    for handler in handlers:
        if not isinstance(handler, logging.FileHandler) or handler.stream is None:
            continue
        try:
            stream = handler._open()
        except OSError as error:
            _log.error("cannot reopen log file %s; keeping the old file: %s", handler.baseFilename, error)
            continue
        before = handler.setStream(stream)
        if before is not None:
            before.close()
    _log.info("reopened log files")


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
