"""Parses JSON with very many arrays and objects in short steps, whatever its shape.

Invariant: the result is that of `orjson.loads`, and invalid JSON raises `orjson.JSONDecodeError`.

A part with too many containers is split into its members without building them, which is twenty times as fast as
parsing it. Small neighbors are then parsed together.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec
import orjson

from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.operating_system.garbage_collector import COLLECTOR

MAX_STEP_BYTES: Final = 64 << 10
MAX_BYTES_PER_CONTAINER: Final = 64  # in sparser text, splitting would take about as long as parsing
MAX_DEPTH: Final = 1000  # of splitting; orjson allows 1024 levels

_split_array: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
_split_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def container_count(text: bytes) -> int:
    """An upper bound on the arrays and objects in a text."""
    return text.count(b"[") + text.count(b"{")


def is_dense(size: int, containers: int) -> bool:
    return size > MAX_STEP_BYTES and containers * MAX_BYTES_PER_CONTAINER > size


def loads_dense(part: bytes | msgspec.Raw, maybe_yield: Callable[[], object], depth: int = 0) -> Any:
    """Calls `maybe_yield` between the steps."""
    text = memoryview(part)  # a copy at each level of a deep tree would multiply the memory
    first = bytes(text[:1])
    if not is_dense(len(text), container_count(bytes(text))) or depth >= MAX_DEPTH or first not in (b"[", b"{"):
        return orjson.loads(text)
    maybe_yield()
    try:
        members: Any = _split_array(text) if first == b"[" else _split_object(text)
    except UNDECODABLE:
        return orjson.loads(text)
    maybe_yield()
    values: list[Any] = []
    for texts in _steps(members if first == b"[" else members.values()):
        if len(texts) == 1:
            values.append(loads_dense(texts[0], maybe_yield, depth + 1))
        else:
            values += orjson.loads(b"[%b]" % b",".join(texts))
        COLLECTOR.step()
        maybe_yield()
    return values if first == b"[" else dict(zip(members, values, strict=True))


def _steps(texts: Iterable[msgspec.Raw]) -> Iterator[list[msgspec.Raw]]:
    """Groups texts up to `MAX_STEP_BYTES`. A longer one is alone in its group."""
    group: list[msgspec.Raw] = []
    size = 0
    for text in texts:
        size += len(text)
        if size > MAX_STEP_BYTES and group:
            yield group
            group, size = [], len(text)
        group.append(text)
    if group:
        yield group
