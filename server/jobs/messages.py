"""The messages between the server and a worker process, and their framing as JSON lines.

    server ──► worker   one WorkerRequest, then any number of Commands
    server ◄── worker   any number of Events, then Done or Failed

The request is sent on standard input, never as an argument, because command lines are public. Both ends run the same
version and no message is stored, so these formats may change freely.
"""

import json
from functools import cache
from pathlib import Path, PurePath
from typing import Any, ClassVar, NamedTuple, Never, get_args, get_origin

import msgspec


class Event(msgspec.Struct, tag_field="event", frozen=True):
    """Base class of the messages that a running worker sends to the server."""


class Command(msgspec.Struct, tag_field="command", frozen=True):
    """Base class of the messages that the server sends to a running worker."""


class WorkerRequest[ResultT, EventT, CommandT](msgspec.Struct, tag_field="job", frozen=True, kw_only=True):
    """Base class of the requests that start a worker. The tag selects the handler in `app/worker.py`.

    The type arguments are the worker's result, the union of its events and the union of its commands.
    """

    is_long_running: ClassVar[bool] = False
    """Such a worker is not forked, because it would keep the fork server in memory."""

    def store_scheme(self) -> str:
        """The URL scheme of the job's remote store, if any. The fork server imports its client for all later jobs."""
        return ""

    def scratch_folder(self) -> Path | None:
        """The directory in which only this job writes scratch files, if any. See `scratch.ScratchGuard`."""
        folder: Path | None = getattr(self, "scratch", None)
        return folder


AnyRequest = WorkerRequest[Any, Any, Any]


class SimpleRequest[ResultT](WorkerRequest[ResultT, Never, Never], frozen=True, kw_only=True):
    """A request whose worker only reports progress and returns a result."""


class Progress(Event, tag="progress", frozen=True, omit_defaults=True):
    """A progress report, which any worker may send: either row and byte counts, or the percentage of a phase."""

    what: str
    rows: int
    bytes: int
    phase: str | None = None
    percent: float | None = None


class Done(Event, tag="done", frozen=True):
    result: Any


class Failed(Event, tag="failed", frozen=True):
    """The fields of `RewindError.as_plain`."""

    message: str
    hint: str = ""
    kind: str = ""
    is_of_source: bool = False
    image: str = ""
    earliest_ms: int | None = None


class MessageTypes(NamedTuple):
    result: Any
    event: Any
    command: Any


@cache
def message_types(request_type: type) -> MessageTypes:
    """Returns the type arguments that a request class passes to `WorkerRequest`, through any generic base classes."""
    if request_type is WorkerRequest:
        return MessageTypes(*vars(WorkerRequest)["__parameters__"])
    bases = vars(request_type).get("__orig_bases__", request_type.__bases__)
    base = next(base for base in bases if issubclass(get_origin(base) or base, WorkerRequest))
    origin: Any = get_origin(base) or base
    arguments = dict(zip(origin.__parameters__, get_args(base), strict=False))
    return MessageTypes(*(arguments.get(declared, declared) for declared in message_types(origin)))


def to_wire(message: object) -> Any:
    return msgspec.to_builtins(message, str_keys=True, enc_hook=_encode_path)


def from_wire(value: Any, message_type: Any) -> Any:
    """Converts JSON values to a message. Raises msgspec.ValidationError."""
    if message_type is Never:
        raise msgspec.ValidationError("No message of this kind is expected")
    return msgspec.convert(value, message_type, str_keys=True, dec_hook=_decode_path)


def encode_line(message: object) -> bytes:
    """Frames a message. Unlike msgspec's encoder, `json` accepts the surrogates in undecodable file names."""
    return json.dumps(to_wire(message), separators=(",", ":")).encode() + b"\n"


def _encode_path(value: object) -> str:
    if not isinstance(value, PurePath):
        raise TypeError(f"A {type(value).__name__} cannot be sent to or from a worker.")
    return str(value)


def _decode_path(target: type, value: Any) -> Path:
    if target is not Path:
        raise TypeError(f"A {target.__name__} cannot be sent to or from a worker.")
    return Path(value)
