"""The messages between the leader and the member that takes a base backup for it.

    leader ──► ImageRequest    repeated every second; carries the backup's name once there is a checkpoint
    leader ◄── ImageProgress   after each request, and on every change of state

Each message carries its sender's whole state, so loss and duplication are harmless. If the requests stop, the member
abandons the backup. If the reports stop, the leader tries another server.
"""

from typing import Any, Final

import msgspec

from rewinddb.server.cluster.control_messages import KIND_BYTES, Control

PREPARING: Final = "preparing"  # opening the vaults, catching up with the log, taking the checkpoint
READY: Final = "ready"  # there is a checkpoint
CAPTURING: Final = "taking"
DONE: Final = "done"  # with an outcome for each vault
FAILED: Final = "failed"  # the attempt failed


class ImageDestination(msgspec.Struct, array_like=True, frozen=True):
    """A destination vault. `access` is a serialized `VaultAccess`, `label` its vault.json as the leader sees it."""

    access: dict[str, Any]
    is_known: bool
    label: dict[str, Any] | None = None
    lease_token: str = ""
    """The leader's newest lease token (`backup.vaults.archiving.lease`)."""


class ImageSpec(msgspec.Struct, array_like=True, frozen=True):
    """The requested backup. `selection` is as in `backups`; `from_index` is the lowest acceptable log index.

    `max_incrementals` limits the chain. It is 0 for a full backup.
    """

    vaults: list[ImageDestination]
    selection: list[str]
    max_bytes_per_s: int
    hold: bool
    from_index: int
    max_incrementals: int = 0


class ImageOutcome(msgspec.Struct, array_like=True, frozen=True):
    """The result in one vault: an error, or the totals of the complete backup."""

    error: str = ""
    rows: int = 0
    bytes: int = 0
    stored_bytes: int = 0
    tables: list[str] = []
    selection: list[str] = []
    manifest_sha256: str = ""
    depends_on: str | None = None
    full_because: str = ""


class ImageRequest(msgspec.Struct, array_like=True, frozen=True):
    """A request for the attempt `attempt`.

    `image` and `time_ms` (the leader's clock) follow once the member is READY.
    """

    attempt: str
    spec: ImageSpec | None = None
    image: str = ""
    time_ms: int = 0
    is_over: bool = False
    """Ends this attempt."""


class ImageProgress(msgspec.Struct, array_like=True, frozen=True):
    """A progress report. `rows` and `bytes` are those of the furthest vault, `total_rows` the sum over all vaults."""

    attempt: str
    state: str
    log_index: int = 0
    total_rows: int = 0
    rows: int = 0
    bytes: int = 0
    outcomes: list[ImageOutcome] = []
    error: str = ""


_encoder: Final = msgspec.msgpack.Encoder()
_request_decoder: Final = msgspec.msgpack.Decoder(ImageRequest)
_progress_decoder: Final = msgspec.msgpack.Decoder(ImageProgress)


def encode_request(request: ImageRequest) -> bytes:
    return Control.IMAGE_REQUEST + _encoder.encode(request)


def encode_progress(report: ImageProgress) -> bytes:
    return Control.IMAGE_PROGRESS + _encoder.encode(report)


def decode_request(message: bytes) -> ImageRequest:
    """Decodes a message that starts with Control.IMAGE_REQUEST. Raises msgspec.DecodeError."""
    return _request_decoder.decode(message[KIND_BYTES:])


def decode_progress(message: bytes) -> ImageProgress:
    """Decodes a message that starts with Control.IMAGE_PROGRESS. Raises msgspec.DecodeError."""
    return _progress_decoder.decode(message[KIND_BYTES:])
