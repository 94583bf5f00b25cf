"""The tokens of the writer lease (`lease`), and a server's record of those that its cluster wrote.

    writers/<key>.json          this server's last token for one vault, or the one that its leader announced
    writers/<key>.shared.json   the newest tokens that any member has on record

Every member passes its records on, so they outlive the servers that wrote the tokens. They are not in the log, because
a copy of the data directory must not inherit them: a file is valid only in the directory in which it was written.
Elsewhere it grants no lease, but still shows whether anybody has written to the vault since (`archived_under`).
"""

import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from typing import Any, Final

import msgspec

from rewinddb.operating_system.os_calls import write_atomically
from rewinddb.operating_system.paths import entries

WRITERS: Final = "writers"
MARK_INTERVAL_S: Final = 10.0  # other servers rely on a change of the vault this often (`lease`)
RENEW_INTERVAL_S: Final = 10.0
IDLE_RENEW_INTERVAL_S: Final = 30.0  # while only marks are written
MAX_MISSED_RENEWALS: Final = 2  # a member may have missed this many renewals
MAX_RENEWAL_STEP: Final = int(IDLE_RENEW_INTERVAL_S // RENEW_INTERVAL_S)
MAX_UNSTORED_RENEWALS: Final = MAX_RENEWAL_STEP + 1  # a token is recorded first, and two writes may have failed
_TOKEN_NAME: Final = re.compile(rf"{WRITERS}/([0-9a-f]{{8}})-([0-9a-f]{{16}})-([0-9a-f]{{8}})\Z")
MAX_SHARED_RECORDS: Final = 8  # per vault; the very newest may be a failed attempt of a deposed leader

TokenRecord = tuple[str, str]
"""The name of a token, which is recorded before it is written, and of the one that the vault had until then, or ""."""


@dataclass(frozen=True, slots=True, order=True)
class LeaseToken:
    """A lease token. The greatest token in a vault identifies the holder."""

    epoch: int  # incremented on every acquisition
    writer: str
    renewal: int  # counts RENEW_INTERVAL_S, so that a snapshot of the data directory is soon outdated

    @property
    def name(self) -> str:
        return f"{WRITERS}/{self.epoch:08x}-{self.writer}-{self.renewal:08x}"


def parse_token(name: str) -> LeaseToken | None:
    """Parses an object name. Returns None if it is not that of a lease token."""
    found = _TOKEN_NAME.match(name)
    return None if found is None else LeaseToken(int(found[1], 16), found[2], int(found[3], 16))


class _TokenFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """The content of both files.

    Attributes:
        folder: see `data_dir_inode`.
        sign, previous: a `TokenRecord`.
        disowned: the writer whose tokens a clone of this server has taken over.
        log_index: this server has archived no later entry.
    """

    folder: int = 0
    sign: str = ""
    previous: str = ""
    disowned: str = ""
    shared: list[TokenRecord] = []
    log_index: int = 0


class LastToken:
    """This cluster's last lease token for one vault. `label` is the content of the vault's vault.json."""

    def __init__(self, data_dir: Path, label: Mapping[str, Any] | None) -> None:
        self.key = blake2b(json.dumps(label, sort_keys=True).encode(), digest_size=8).hexdigest()
        self._data_dir = data_dir

    def matches(self, token: LeaseToken) -> bool:
        """Whether this server or another member wrote the token."""
        is_disowned = _read(self._data_dir, self.key).disowned == token.writer
        return not is_disowned and any(_is_renewal_of(token, saved) for saved in self._tokens())

    def archived_under(self, token: LeaseToken) -> int | None:
        """Returns the last entry that this directory may have archived, even before a move, if it knows the token."""
        own, shared = _read_any(self._data_dir, self.key), _read_any(self._data_dir, f"{self.key}.shared").shared
        is_known = any(token.name in record for record in [(own.sign, own.previous), *shared])
        return own.log_index if is_known and own.disowned != token.writer else None

    def save_log_index(self, log_index: int) -> None:
        """Records an entry before it is archived."""
        _write(self._data_dir, self.key, msgspec.structs.replace(_read(self._data_dir, self.key), log_index=log_index))

    def recent(self) -> LeaseToken | None:
        """Returns a name shortly before this cluster's newest stored token, from which a listing may begin."""
        newest = max(self._tokens(), default=None)
        return newest and LeaseToken(newest.epoch, newest.writer, max(newest.renewal - MAX_UNSTORED_RENEWALS, 0))

    def last_epoch(self) -> int:
        return max((token.epoch for token in self._tokens()), default=0)

    def save(self, token: LeaseToken, stored: LeaseToken | None = None) -> None:
        """Records a token before it is written. `stored` is this cluster's token in the vault, if that is known."""
        save_token(self._data_dir, self.key, token.name, "" if stored is None else stored.name)

    def disown(self, token: LeaseToken) -> None:
        """Records that a clone renews this token from now on, whatever other members report."""
        _write(self._data_dir, self.key, _TokenFile(disowned=token.writer))

    def _tokens(self) -> list[LeaseToken]:
        names = (name for record in _records(self._data_dir, self.key) for name in record)
        return [token for name in names if (token := parse_token(name)) is not None]


def save_token(data_dir: Path, key: str, token: str, stored: str = "") -> None:
    """Records the token that the leader is about to write. `key` is `LastToken.key`."""
    saved = _read(data_dir, key)
    last = parse_token(saved.sign)
    previous = stored or (saved.sign if last is not None and last.writer not in token else saved.previous)
    _write(data_dir, key, msgspec.structs.replace(saved, sign=token, previous=previous))


def token_records(data_dir: Path) -> dict[str, list[TokenRecord]]:
    """Returns what the other members need in order to recognize this cluster's tokens, by `LastToken.key`."""
    keys = {file.name.partition(".")[0] for file in entries(data_dir / WRITERS, "*.json")}
    return {key: _newest(_records(data_dir, key)) for key in keys if key.isalnum()}


def merge_token_records(data_dir: Path, key: str, records: Iterable[TokenRecord]) -> None:
    """Adds another member's `token_records`. Raises OSError."""
    known = _read(data_dir, f"{key}.shared").shared
    if (merged := _newest([*known, *records])) != known:
        _write(data_dir, f"{key}.shared", _TokenFile(shared=merged))


def data_dir_inode(data_dir: Path) -> int:
    """Returns the inode of the lock file, which distinguishes a data directory from its copies."""
    return (data_dir / "lock").stat().st_ino


def _records(data_dir: Path, key: str) -> list[TokenRecord]:
    own = _read(data_dir, key)
    return [(own.sign, own.previous), *_read(data_dir, f"{key}.shared").shared]


def _newest(records: Iterable[TokenRecord]) -> list[TokenRecord]:
    """Names sort like their tokens."""
    return sorted({record for record in records if parse_token(record[0])})[-MAX_SHARED_RECORDS:]


def _read(data_dir: Path, name: str) -> _TokenFile:
    """Returns a file's content if it was written in this directory."""
    with suppress(OSError):
        if (saved := _read_any(data_dir, name)).folder == data_dir_inode(data_dir):
            return saved
    return _TokenFile()


def _read_any(data_dir: Path, name: str) -> _TokenFile:
    try:
        return msgspec.json.decode((data_dir / WRITERS / f"{name}.json").read_bytes(), type=_TokenFile)
    except OSError, ValueError, msgspec.DecodeError:
        return _TokenFile()  # missing, or truncated by a crash: the server has to wait


def _write(data_dir: Path, name: str, content: _TokenFile) -> None:
    (data_dir / WRITERS).mkdir(mode=0o700, exist_ok=True)
    encoded = msgspec.json.encode(msgspec.structs.replace(content, folder=data_dir_inode(data_dir)))
    write_atomically(data_dir / WRITERS / f"{name}.json", encoded, sync=False)


def _is_renewal_of(token: LeaseToken, saved: LeaseToken) -> bool:
    is_same_lease = (saved.epoch, saved.writer) == (token.epoch, token.writer)
    return is_same_lease and -MAX_UNSTORED_RENEWALS <= token.renewal - saved.renewal <= MAX_MISSED_RENEWALS
