"""Query summaries, which say who wrote how many rows and when, in three to eight bytes for each query.

A summary is built with the key filter of a run of entries. It has one record for each query in each entry, and neither
keys nor values. Records are not aggregated, so that a reader can apply any period, permissions and clock corrections.
"""

import struct
from collections.abc import Iterable, Sequence
from compression import zstd
from itertools import groupby, islice
from operator import itemgetter
from typing import Final

import msgspec

from rewinddb.model.log.effect import PUT_ROW
from rewinddb.model.log.effect_types import RawEffect
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.model.zstd_frames import decompress_frame

RECORD: Final = struct.Struct("<7i")
"""The steps of the log index and of the time, the client and the pattern. For a query that has written before, the
number of entries since its first one, both included, and its position there. Then the text."""

UNSUMMARIZED, NO_ROWS_PATTERN, FIRST_PATTERN = range(3)  # the first two stand for a whole entry
MAX_PATTERN_ITEMS: Final = 26  # eight changes between tables, or between puts and deletes
MAX_PATTERNS: Final = 8192  # entries that need further ones are left unsummarized
MAX_DICTIONARY_BYTES: Final = 16 << 20  # of the clients or texts that a recorder remembers
DEFINITION_BYTES: Final = 64  # counted in addition to its strings
MAX_TEXT_BYTES: Final = 256 << 20  # of one summary: more than the largest segment has
MAX_STEP_MS: Final = (1 << 31) - 1

_TEXTS: Final = msgspec.msgpack.Decoder(list[str])
_KIND_AND_TABLE: Final = itemgetter(0, 1)


class QuerySummary(msgspec.Struct, array_like=True, frozen=True):
    """The records of a run, and the definitions that earlier summaries in the same file lack.

    Attributes:
        start_ms: the time from which the first step counts.
        records: compressed: the first bytes of all records, then their second bytes, and so on.
        clients: (user, address).
        patterns: 0, the number of new rows, and (kind, table ID, count) of consecutive effects.
        packed_texts: a compressed list, since an ORM produces thousands of texts, and most readers need none.
        unused: always empty.
    """

    start_ms: int
    count: int
    records: bytes
    clients: list[tuple[str, str]]
    unused: list[str]
    patterns: list[tuple[int, ...]]
    packed_texts: bytes

    def defined_texts(self) -> list[str]:
        """Raises ValueError."""
        if not self.packed_texts:
            return []
        try:
            return _TEXTS.decode(decompress_frame(self.packed_texts, MAX_TEXT_BYTES))
        except (zstd.ZstdError, *UNDECODABLE) as error:
            raise ValueError(error) from error


class _Dictionary[T](dict[T, int]):
    """Numbers the values of a file. When it is full it forgets them, and a value that recurs gets another number."""

    def __init__(self) -> None:
        self.added: list[T] = []  # in the current summary
        self._count = self._bytes = 0

    def define(self, value: T, size: int) -> int:
        self._bytes += DEFINITION_BYTES + size
        if self._bytes > MAX_DICTIONARY_BYTES:
            self.clear()
            self._bytes = 0
        self.added.append(value)
        self[value] = self._count
        self._count += 1
        return self._count - 1


class QueryRecorder:
    """Builds the summaries of one file, after its `earlier` ones. Call `begin` and `finish` for each."""

    def __init__(self, earlier: Iterable[QuerySummary] = ()) -> None:
        self._clients = _Dictionary[tuple[str, str]]()
        self._texts = _Dictionary[str]()
        self._patterns: dict[tuple[int, ...], int] = {}
        for summary in earlier:
            for client in summary.clients:
                self._clients.define(client, sum(map(len, client)))
            for text in summary.defined_texts():
                self._texts.define(text, len(text))
            for pattern in summary.patterns:
                self._patterns[pattern] = len(self._patterns)

    def begin(self, first_index: int) -> None:
        self._records = bytearray()
        self._log_index, self._start_ms, self._time_ms = first_index, 0, 0
        self._clients.added, self._texts.added, self._earlier_patterns = [], [], len(self._patterns)
        self._has_overflowed = False

    def add(self, log_index: int, time_ms: int, effects: Sequence[RawEffect], ends: Sequence[int]) -> bool:
        """Records an entry of single-row effects, whose queries end at these positions.

        Records nothing and returns False unless the entry itself defines all origins, and its patterns fit.
        """
        records, pack, patterns = self._records, RECORD.pack, self._patterns
        if not records:
            self._start_ms = self._time_ms = time_ms
        size, start, entries, elapsed_ms = len(records), 0, log_index - self._log_index, time_ms - self._time_ms
        clients: dict[int, int] = {}  # by their numbers in this entry
        texts: dict[int, int] = {}
        try:
            for end in ends:
                effect = effects[start]
                mark = effect[4 if effect[0] == PUT_ROW else 3]
                client, text, items = mark[0], mark[1], len(mark)
                client = clients[client] if client.__class__ is int else self._client(clients, *client)
                text = texts[text] if text.__class__ is int else self._text(texts, *text)
                pattern: tuple[int, ...] = (0, mark[2] if items > 2 else 0, effect[0], effect[1], 1)
                if end - start > 1:
                    pattern = _with_effects(pattern[:2], effects[start:end])
                if (number := patterns.get(pattern)) is None:
                    if len(patterns) >= MAX_PATTERNS:
                        raise OverflowError
                    number = patterns[pattern] = len(patterns)
                if items > 3 and mark[3]:
                    began = log_index - mark[3] + 1, mark[4] if items > 4 else 0
                    records += pack(entries, elapsed_ms, client, number + FIRST_PATTERN, *began, text)
                else:
                    records += pack(entries, elapsed_ms, client, number + FIRST_PATTERN, 0, 0, text)
                start, entries, elapsed_ms = end, 0, 0
        except LookupError, TypeError, OverflowError, struct.error:
            del records[size:]
            return False
        self._log_index, self._time_ms = log_index, time_ms
        return True

    def add_other(self, log_index: int, time_ms: int, *, has_rows: bool) -> None:
        """Records only the index and the time of an entry."""
        if not self._records:
            self._start_ms = self._time_ms = time_ms
        self._has_overflowed |= abs(time_ms - self._time_ms) > MAX_STEP_MS
        if not self._has_overflowed:
            pattern = UNSUMMARIZED if has_rows else NO_ROWS_PATTERN
            self._records += RECORD.pack(log_index - self._log_index, time_ms - self._time_ms, 0, pattern, 0, 0, 0)
        self._log_index, self._time_ms = log_index, time_ms

    def finish(self) -> QuerySummary:
        """A run with a pause of more than MAX_STEP_MS gets no records, and has to be read."""
        records = b"" if self._has_overflowed else bytes(self._records)
        compressor, blocks = zstd.ZstdCompressor(1), []
        compressor.set_pledged_input_size(len(records))
        for offset in range(RECORD.size):  # in blocks of their own, since each has other frequencies
            blocks.append(compressor.compress(records[offset :: RECORD.size], compressor.FLUSH_BLOCK))
        texts = self._texts.added
        return QuerySummary(
            self._start_ms,
            len(records) // RECORD.size,
            b"".join(blocks) + compressor.flush(),
            self._clients.added,
            [],
            list(islice(self._patterns, self._earlier_patterns, None)),
            zstd.compress(msgspec.msgpack.encode(texts)) if texts else b"",
        )

    def _client(self, in_entry: dict[int, int], number: int, user: str, address: str) -> int:
        if (found := self._clients.get((user, address))) is None:
            found = self._clients.define((user, address), len(user) + len(address))
        if number < 0:  # earlier releases define positive ones, which later entries need too
            in_entry[number] = found
        return in_entry[number]

    def _text(self, in_entry: dict[int, int], number: int, text: str) -> int:
        if (found := self._texts.get(text)) is None:
            found = self._texts.define(text, len(text))
        if number < 0:
            in_entry[number] = found
        return in_entry[number]


def _with_effects(pattern: tuple[int, ...], effects: Sequence[RawEffect]) -> tuple[int, ...]:
    for kind_and_table, alike in groupby(effects, _KIND_AND_TABLE):
        pattern += (*kind_and_table, len(list(alike)))
        if len(pattern) > MAX_PATTERN_ITEMS:
            raise OverflowError
    return pattern
