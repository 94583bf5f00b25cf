"""The payload format of log entries: effects, which are the changes that a query produced, never the query itself.

An effect is a tuple whose first item is its kind. A `Batch` holds the effects of one commit, applied atomically.
Replaying batches in log order gives the same state on every server and in every restore, without evaluating ReQL.

Format version 1 (MessagePack) is [1, time_ms, [effect, ...]], where each effect is an array with the fields listed in
`effect_types`. Version 2 is used only for a single PUT_ROWS effect. Version 3 has a fourth item, the changes of
receipts (`model/log/receipts`), and may have no effects. Readers reject unknown versions.

PUT_ROWS packs many PUT_ROW effects. `decode` expands it; `decode_stored` leaves it packed, for callers with a bulk
path.
"""

from collections import deque
from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from rewinddb.model.errors import Corrupt
from rewinddb.model.log.effect_types import EFFECT_TYPES, RawEffect, RowEffect
from rewinddb.model.log.effect_types import Effect as Effect
from rewinddb.model.log.effect_types import Kind as Kind
from rewinddb.model.log.packed_rows import unpack_rows
from rewinddb.model.undecodable import UNDECODABLE

FORMAT_VERSION: Final = 1
PACKED_FORMAT_VERSION: Final = 2
RECEIPTS_FORMAT_VERSION: Final = 3
WITH_RECEIPTS: Final = 0x94  # the first byte of a payload of that version: an array of four items, in MessagePack


PUT_ROW: Final = int(Kind.PUT_ROW)
DELETE_ROW: Final = int(Kind.DELETE_ROW)
PUT_ROWS: Final = int(Kind.PUT_ROWS)


class Batch(NamedTuple):
    """The effects of one commit, with the leader's timestamp."""

    time_ms: int
    effects: list[Effect]


class _Payload[Effects](msgspec.Struct, array_like=True, gc=False):
    """The start of a payload of any version. Further items are skipped."""

    version: int
    time_ms: int
    effects: Effects


_STORED_ITEMS: Final = 3  # of a PUT_ROWS effect

_ENCODER: Final = msgspec.msgpack.Encoder()
_PACKED_HEADER: Final = bytes((0x93, PACKED_FORMAT_VERSION))  # of an array of three items, in MessagePack
_DECODER: Final = msgspec.msgpack.Decoder(_Payload[list[tuple[Any, ...]]])
_HEADER_DECODER: Final = msgspec.msgpack.Decoder(_Payload[msgspec.Raw])
_RAW_DECODER: Final = msgspec.msgpack.Decoder(_Payload[list[msgspec.Raw]])
_RECEIPTS_DECODER: Final = msgspec.msgpack.Decoder(tuple[int, int, msgspec.Raw, list[tuple[bytes, bytes | None]]])
_ENCODED_ROW_KINDS: Final = tuple(bytes((kind,)) for kind in RowEffect.kinds)
_MAX_BUFFER_BYTES: Final = 1 << 20  # larger buffers are not pooled


# A pool of encoding buffers. A new buffer grows by copying, so 200 rows (280 KB) would take 116 µs instead of 15. A
# buffer is removed from the pool while in use, so threads never share one.
_BUFFERS: Final[deque[bytearray]] = deque()


def encode(effects: list[Effect], time_ms: int, receipts: Sequence[tuple[bytes, bytes | None]] = ()) -> bytes:
    """Encodes the payload of one log entry."""
    version = PACKED_FORMAT_VERSION if effects and effects[0][0] == PUT_ROWS else FORMAT_VERSION
    try:
        buffer = _BUFFERS.pop()
    except IndexError:
        buffer = bytearray()
    if receipts:
        assert version == FORMAT_VERSION
        _ENCODER.encode_into((RECEIPTS_FORMAT_VERSION, time_ms, effects, receipts), buffer)
    else:
        _ENCODER.encode_into((version, time_ms, effects), buffer)
    payload = bytes(buffer)
    if len(payload) <= _MAX_BUFFER_BYTES:
        _BUFFERS.append(buffer)
    return payload


def decode(payload: bytes) -> Batch:
    """Decodes a log entry's payload and expands packed rows. Raises Corrupt.

    Arrays inside effects are decoded as lists.
    """
    batch = decode_stored(payload)
    effects = batch.effects
    return Batch(batch.time_ms, expand_packed(effects[0])) if effects and effects[0][0] == PUT_ROWS else batch


def decode_for_tables(payload: bytes, table_ids: Container[int]) -> Batch:
    """Like `decode`, but omits packed rows of tables that are not in `table_ids`."""
    batch = decode_stored(payload)
    effects = batch.effects
    if not effects or effects[0][0] != PUT_ROWS:
        return batch
    return Batch(batch.time_ms, expand_packed(effects[0]) if effects[0][1] in table_ids else [])


def decode_stored(payload: bytes) -> Batch:
    """As `decode`, but packed rows stay packed."""
    try:
        decoded = _DECODER.decode(payload)
    except UNDECODABLE as error:
        raise _invalid_batch(payload, error) from error
    version, effects = decoded.version, decoded.effects
    if version == PACKED_FORMAT_VERSION:
        if len(effects) != 1 or len(effects[0]) != _STORED_ITEMS or effects[0][0] != PUT_ROWS:
            raise Corrupt(f"a log entry of {len(payload)} bytes in batch format {version} does not hold packed rows")
    elif version != FORMAT_VERSION and version != RECEIPTS_FORMAT_VERSION:
        raise Corrupt(
            f"a log entry has batch format {version}; this version reads up to {RECEIPTS_FORMAT_VERSION}",
            "Use a newer version of RewindDB with this data directory.",
        )
    for effect in effects:
        is_put = len(effect) > 3 and effect[0] == PUT_ROW  # the common case, checked inline
        if is_put and effect[1].__class__ is int and effect[2].__class__ is effect[3].__class__ is bytes:
            continue
        is_delete = len(effect) > 2 and effect[0].__class__ is int and effect[0] == DELETE_ROW
        if is_delete and effect[1].__class__ is int and effect[2].__class__ is bytes:
            continue
        _check_effect(effect, version)
    return Batch(decoded.time_ms, effects)


def _invalid_batch(payload: bytes, error: Exception) -> Corrupt:
    return Corrupt(f"a log entry of {len(payload)} bytes is not a valid batch: {error}")


def receipts_in(payload: bytes) -> list[tuple[bytes, bytes | None]]:
    """Returns the changes of receipts in a log entry's payload, which may be empty. Raises Corrupt."""
    try:
        return _RECEIPTS_DECODER.decode(payload)[3] if payload and payload[0] == WITH_RECEIPTS else []
    except UNDECODABLE as error:
        raise _invalid_batch(payload, error) from error


def _check_effect(effect: RawEffect, version: int) -> None:
    """Raises Corrupt unless an effect has the fields of its kind. Extra items, such as origin marks, may follow."""
    kind = effect[0] if effect and effect[0].__class__ is int else None
    if kind not in EFFECT_TYPES:
        raise Corrupt(f"a log entry has an effect of the unknown kind {kind}", "A newer RewindDB may have written it.")
    types = EFFECT_TYPES[kind].item_types
    is_allowed = kind != PUT_ROWS or version == PACKED_FORMAT_VERSION
    if not is_allowed or len(effect) <= len(types) or not all(map(isinstance, effect[1:], types, strict=False)):
        raise Corrupt(f"a log entry has a malformed effect {Kind(effect[0]).name}")


def is_packed(payload: bytes) -> bool:
    """Whether a payload holds packed rows, which are already compressed."""
    return payload.startswith(_PACKED_HEADER)


def expand_packed(effect: RawEffect) -> list[Effect]:
    """Expands a PUT_ROWS effect into PUT_ROW effects. Raises Corrupt."""
    return [(PUT_ROW, effect[1], key, row) for key, row in zip(*packed_contents(effect), strict=True)]


def with_rows(effect: RawEffect, keys: list[bytes], rows: list[bytes]) -> Effect:
    """Attaches the unpacked rows to a PUT_ROWS effect to avoid unpacking again. The result must not be stored."""
    return (*effect, keys, rows)


def packed_contents(effect: RawEffect) -> tuple[list[bytes], list[bytes]]:
    """The keys and rows of a PUT_ROWS effect. Raises Corrupt."""
    return (effect[3], effect[4]) if len(effect) > _STORED_ITEMS else unpack_rows(effect[2])


def row_changes(
    effects: Iterable[RawEffect], table_ids: Container[int] | None = None
) -> Iterator[tuple[int, bytes, bytes | None]]:
    """Yields (table ID, key, new row) for each row that the effects write, packed or not. A deleted row is None."""
    row_kinds = RowEffect.kinds
    for effect in effects:
        kind = effect[0]
        if kind not in row_kinds or (table_ids is not None and effect[1] not in table_ids):
            continue
        if kind == PUT_ROWS:
            yield from ((effect[1], key, row) for key, row in zip(*packed_contents(effect), strict=True))
        else:
            yield effect[1], effect[2], effect[3] if kind == PUT_ROW else None


def payload_row_changes(payload: bytes, table_ids: Container[int]) -> Iterator[tuple[int, bytes, bytes | None]]:
    """The `row_changes` of a log entry's payload, which may be empty. Raises Corrupt."""
    return row_changes(decode_stored(payload).effects if payload else (), table_ids)


def written_tables(effects: Iterable[RawEffect]) -> set[int]:
    """The IDs of the tables in `row_changes`, without unpacking rows."""
    return {effect[1] for effect in effects if effect[0] in RowEffect.kinds}


def has_row_effects(payload: bytes) -> bool:
    """Whether a payload holds row effects and nothing else, without decoding them. Raises Corrupt.

    Only the first and the last effect are checked: an entry with rows has its other effects before or after them.
    """
    try:
        effects = _RAW_DECODER.decode(payload).effects
    except UNDECODABLE as error:
        raise _invalid_batch(payload, error) from error
    return bool(effects) and all(bytes(memoryview(one)[1:2]) in _ENCODED_ROW_KINDS for one in (effects[0], effects[-1]))


def time_of(payload: bytes) -> int:
    """The `time_ms` of the batch in a log entry's payload, without decoding its effects; raises Corrupt."""
    try:
        return _HEADER_DECODER.decode(payload).time_ms
    except UNDECODABLE as error:
        raise _invalid_batch(payload, error) from error
