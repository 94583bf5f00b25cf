"""Models of a replicated table, its feed and its copy."""

import random

KEYS = [b"k%02d" % number for number in range(30)]
PARTS = 4  # feed shards: each is ordered, but they interleave arbitrarily


class Copy:
    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.written: dict[bytes, list[bytes | None]] = {key: [] for key in KEYS}

    def get_many(self, keys):
        return [self.rows.get(key) for key in keys]

    def keys(self, after, upto):
        return sorted(key for key in self.rows if in_range(key, after, upto))

    def write(self, writes) -> None:
        for key, row in writes:
            assert self.rows.get(key) != row, "redundant write"
            self.written[key].append(row)
            if row is None:
                del self.rows[key]
            else:
                self.rows[key] = row


def in_range(key, after, upto) -> bool:
    return (after is None or key > after) and (upto is None or key <= upto)


def digest(row: bytes) -> bytes:
    return b"digest of " + row


class Reading:
    """A feed with initial values. Each row is read at its own time, after which its changes are delivered too.

    The output is delayed and chunked, and ends with the last initial value.
    """

    def __init__(self, source: Source, covers, as_digest: bool) -> None:
        self._source = source
        self.covers = covers
        self.as_digest = as_digest
        self._unseen = [key for key in KEYS if covers(key)]
        self._unsent: list[tuple[bytes, bytes | None]] = []
        self._needed = 0  # the number of unsent items up to the last initial value

    def step(self, rng: random.Random) -> bool:
        """Reads one more row. Returns whether all have been read."""
        if self._unseen:
            key = self._unseen.pop(rng.randrange(len(self._unseen)))
            if key in self._source.rows:
                self._emit(key)
                self._needed = len(self._unsent)
        return not self._unseen

    def part(self, limit: int | None) -> list[tuple[bytes, bytes | None]]:
        """Returns the next items, or with None all up to the last initial value."""
        number = self._needed if limit is None else limit
        items, self._unsent = self._unsent[:number], self._unsent[number:]
        self._needed = max(self._needed - number, 0)
        return items

    def changed(self, key: bytes) -> None:
        if self.covers(key) and key not in self._unseen:
            self._emit(key)

    def _emit(self, key: bytes) -> None:
        row = self._source.rows.get(key)
        self._unsent.append((key, None if row is None else digest(row) if self.as_digest else row))


class Source:
    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.rows: dict[bytes, bytes] = {}
        self.versions: dict[bytes, list[bytes | None]] = {key: [None] for key in KEYS}
        self.feed: list[list[tuple[bytes, bytes | None, bytes | None]]] = [[] for _ in range(PARTS)]
        self.reading: Reading | None = None
        self._number = 0

    def write(self) -> None:
        key = self.rng.choice(KEYS)
        old = self.rows.get(key)
        self._number += 1
        new = None if old is not None and self.rng.random() < 0.3 else b"%d" % self._number
        if new is None:
            del self.rows[key]
        else:
            self.rows[key] = new
        self.versions[key].append(new)
        self.feed[KEYS.index(key) % PARTS].append((key, old, new))
        if self.reading is not None:
            self.reading.changed(key)
