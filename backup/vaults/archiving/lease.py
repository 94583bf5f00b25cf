"""The writer lease, which lets only one server at a time write to a vault, even if data directories were copied.

    writers/<epoch>-<writer>-<renewal>   a `LeaseToken`; the newest wins, and the holder renews it periodically

A copied data directory has the same cluster and server identity in every file, so only the tokens distinguish the two
servers. A server acquires the lease at once if the newest token is its own or another member's (`lease_tokens`).
Otherwise it must first see the vault unchanged for LEASE_TIMEOUT_S, or for CONTESTED_LEASE_TIMEOUT_S if it has seen the
other server write, since that server may only be paused.

Clocks of different machines are never compared, and a failed read restarts the wait. The store needs neither locks nor
atomic creation: two servers that acquire the lease simultaneously see both tokens and agree on the winner. The clocks
of a paused virtual machine stop with it, so the token is read before every write. It contains a random number because
clones of a running machine write tokens with the same name.

A holder notices its replacement because its token has been deleted. If the store refuses deletions, old tokens are
emptied instead. If it refuses that too, the holder also lists the newer tokens before every write.

A waiting server counts every change of the tokens, the marks and the log as a sign of life. The holder makes one every
RENEW_INTERVAL_S, so while it writes marks, it may renew its token less often.
"""

import json
import secrets
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cache
from math import inf
from pathlib import Path
from typing import Final, NoReturn

from rewinddb.backup.vaults.archiving.lease_tokens import (
    MAX_RENEWAL_STEP,
    RENEW_INTERVAL_S,
    WRITERS,
    LastToken,
    LeaseToken,
    parse_token,
)
from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.sealing import seal
from rewinddb.backup.vaults.format.vault import NotInVault, Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import LOG, MARKS
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.operating_system.os_calls import boot_seconds

LEASE_TIMEOUT_S: Final = 45.0
"""Longer than a disconnected writer needs to retry and write its next token."""
CONTESTED_LEASE_TIMEOUT_S: Final = 300.0  # applies once the other server has been seen writing
POLL_INTERVAL_S: Final = 3.0  # polling interval while waiting for the lease
VISIBILITY_DELAY_S: Final = 1.5  # time for a concurrently written token to become visible
MAX_TOKENS_IN_USE: Final = 4  # of the tokens before the newest, those that a server may still take for its own
MIN_DELETED_TOKENS: Final = 20  # a backlog is deleted in portions, so that it does not delay archiving

AS_NEW_CLUSTER_HINT: Final = (
    "If this server was made from a copy of the other one's data directory, start it with `rewinddb serve "
    "--as-new-cluster`: it becomes a separate cluster, with its own location in the vault."
)


class LeaseHeld(VaultUnavailable):
    """Another server holds the lease, or may hold it. `is_seen` is true if it was seen writing."""

    def __init__(self, message: str, is_seen: bool) -> None:
        super().__init__(message, AS_NEW_CLUSTER_HINT)
        self.is_seen = is_seen


def list_tokens(vault: Vault, known: LeaseToken | None = None) -> list[LeaseToken]:
    """Lists the lease tokens in a vault, oldest first. It need not look before a `known` one."""
    names = vault.names(WRITERS) if known is None else vault.names_from(known.name)
    tokens = sorted(token for name, _ in names if (token := parse_token(name)) is not None)
    return list_tokens(vault) if known is not None and names and not tokens else tokens  # only foreign files follow


def newest_token(vault: Vault, known: LeaseToken | None = None) -> LeaseToken | None:
    return max(list_tokens(vault, known), default=None)


def check_lease(vault: Vault, data_dir: Path, known: str = "") -> str:
    """Returns the newest token, or "" if there is none. Raises LeaseHeld if it is another server's.

    `known` is a token of this cluster, if one is available.
    """
    mine = parse_token(known)
    record = cache(lambda: LastToken(data_dir, vault.label()))
    if (newest := newest_token(vault, mine or (record().recent() if vault.traits.lists_ranges else None))) is None:
        return ""
    is_mine = mine is not None and (newest.epoch, newest.writer) == (mine.epoch, mine.writer)
    if not is_mine and not record().matches(newest):
        if any(token.epoch > newest.epoch for token in list_tokens(vault, newest)):  # the record may have moved on too
            return check_lease(vault, data_dir, known)
        raise LeaseHeld(
            f"{_describe_holder(vault, newest)} writes into the vault {vault.url}, so this one does not.", is_seen=True
        )
    return newest.name


def _describe_holder(vault: Vault, token: LeaseToken | None) -> str:
    """Describes the server that wrote a token, for error messages."""
    try:
        holder = json.loads(vault.get(token.name)) if token is not None else {}
        return f"Another server, on {holder['host']} with the data directory {holder['data_dir']},"
    except RewindError, ValueError, KeyError, TypeError:
        return "Another server"  # the token is gone, or cannot be read with this server's keys


class _ForTokens:
    """The permit for the lease's own tokens, which are written in order to obtain it."""

    data_dir = None

    def confirm(self) -> None:
        pass


class WriterLease:
    """This server's writer lease on one vault. All methods block and may raise VaultUnavailable.

    Args:
        on_token: called with `LastToken.key` and the token's name before each token is written, and again every
            RENEW_INTERVAL_S, to notify the other members.
        number: returns the random number for a token.

    Attributes:
        deletion_refusal: why the store did not delete the previous token, or "".
    """

    def __init__(
        self,
        vault: Vault,
        data_dir: Path,
        on_token: Callable[[str, str], object],
        seconds: MonotonicClock = boot_seconds,
        sleep: Callable[[float], object] = time.sleep,
        number: Callable[[], str] = lambda: secrets.token_hex(8),
    ) -> None:
        self.data_dir = data_dir
        self.deletion_refusal = ""
        self._tokens_stay = False  # they can be neither deleted nor emptied
        self._number = number
        self._vault = WritableVault(vault, _ForTokens())
        self._label = vault.label()
        self._last_token = LastToken(data_dir, self._label)
        self._on_token = on_token
        self._seconds = seconds
        self._sleep = sleep
        self._identity = {"host": socket.gethostname(), "data_dir": str(data_dir)}
        self._own_token: LeaseToken | None = None
        self._own_text = b""
        self._stored: LeaseToken | None = None  # this cluster's last token that was seen in the vault
        self._confirmed: tuple[LeaseToken, bytes] | None = None  # the last token known to be stored and the newest
        self._renewed_s = self._reported_s = 0.0
        self._seen: list[str] = []  # the vault's listing at the last poll while waiting
        self._checked_s: float | None = None
        self._idle_s = 0.0
        self._is_seen = False  # whether another server wrote during the wait

    def acquire(self) -> bool:
        """Tries to acquire the lease and returns whether a wait was needed. Raises LeaseHeld until the wait ends."""
        try:
            return self._try_acquire()
        except LeaseHeld:
            raise
        except VaultUnavailable:
            self._checked_s = None  # the other server may be unable to reach the vault too
            raise

    def _try_acquire(self) -> bool:
        last = self._newest()
        waits = last is None or not self._last_token.matches(last)
        self._stored = None if waits else last
        if waits:
            waits = self._wait_until_idle(last)
        self._confirmed = None
        epoch = max(0 if last is None else last.epoch, self._last_token.last_epoch())  # members keep the greatest
        token = LeaseToken(epoch + 1, secrets.token_hex(8), 0)
        self._replace_token(token, VISIBILITY_DELAY_S if waits else 0)
        return waits

    def is_last_writer(self) -> bool:
        """Whether this server or another member wrote the newest token."""
        return (last := self._newest()) is not None and self._last_token.matches(last)

    def archived_index(self) -> int | None:
        """Returns `LastToken.archived_under` the newest token: None if another server has held the lease since."""
        return None if (last := self._newest()) is None else self._last_token.archived_under(last)

    def note_archiving(self, log_index: int) -> None:
        """Must be called before the log up to that entry is written."""
        self._last_token.save_log_index(log_index)

    def other_writer(self) -> str:
        """Describes the last lease holder, or returns "" if it was this server or there was none."""
        last = self._newest()
        return _describe_holder(self._vault, last) if last and not self._last_token.matches(last) else ""

    def check(self, max_age_s: float = RENEW_INTERVAL_S) -> bool:
        """Verifies the lease, and renews a token of that age. Must be called before every write.

        Returns False if the token was missing, as from an older copy of the vault.

        Raises:
            LeaseHeld: another server has taken over.
            VaultMissing: the vault was emptied or unmounted. A token written there would lock others out.
        """
        token = self._own_token
        if token is None:
            raise self._not_held()
        has_token = self._check_own_token(token)
        if (age_s := self._seconds() - self._renewed_s) >= max_age_s:
            if not has_token and self._vault.label() != self._label:
                raise VaultMissing(self._vault)
            step = 1 if age_s == inf else max(1, min(int(age_s // RENEW_INTERVAL_S), MAX_RENEWAL_STEP))
            self._replace_token(replace(token, renewal=token.renewal + step))
        elif self._seconds() - self._reported_s >= RENEW_INTERVAL_S:
            self._report(token)  # a member may have started since
        return has_token

    def confirm(self) -> None:
        """Raises LeaseHeld before `acquire`, and once a check has failed. Makes no request."""
        if self._confirmed is None:
            raise self._not_held()

    def verify(self) -> None:
        """Raises LeaseHeld unless this server's token is in the vault. Another thread may call `check` meanwhile."""
        tried = None
        while (confirmed := self._confirmed) is not None and confirmed != tried:  # it may just have been renewed
            tried = confirmed
            with suppress(NotInVault):
                if self._vault.get(confirmed[0].name) == confirmed[1] and not self._is_replaced(confirmed[0]):
                    return
        raise self._not_held()

    # -- internals

    def _newest(self) -> LeaseToken | None:
        return newest_token(self._vault, self._last_token.recent())

    def _is_replaced(self, token: LeaseToken) -> bool:
        """Whether another server has taken over although the token is unchanged."""
        return self._tokens_stay and (newest_token(self._vault, token) or token).writer != token.writer

    def _revoke(self, older: list[LeaseToken]) -> None:
        """Makes the holders of these tokens fail their next check."""
        names = [one.name for one in reversed(older[-max(self._vault.traits.max_deletes, MIN_DELETED_TOKENS) :])]
        self.deletion_refusal = self._vault.discard(*names)
        self._tokens_stay = bool(self.deletion_refusal) and not all(map(self._vault.blank, names[:MAX_TOKENS_IN_USE]))

    def _wait_until_idle(self, last: LeaseToken | None) -> bool:
        """Raises LeaseHeld until the vault has been unchanged for long enough. Returns False if it is empty."""
        seen = [name for directory in (WRITERS, MARKS, LOG) for name, _ in self._vault.names(directory)]
        if not seen:
            return False
        now_s = self._seconds()
        if self._checked_s is None or seen != self._seen:
            self._is_seen = self._is_seen or (self._checked_s is not None and seen != self._seen)
            self._idle_s = 0.0
        else:
            self._idle_s += min(now_s - self._checked_s, 3 * POLL_INTERVAL_S)  # exclude time spent suspended
        self._seen, self._checked_s = seen, now_s
        needed_s = CONTESTED_LEASE_TIMEOUT_S if self._is_seen else LEASE_TIMEOUT_S
        if self._idle_s >= needed_s:
            self._checked_s, self._is_seen = None, False
            return True
        holder = _describe_holder(self._vault, last)
        if self._is_seen:
            text = f"{holder} writes into the vault {self._vault.url}, so this one does not."
            raise LeaseHeld(
                f"{text} It takes over once the other one is silent for {needed_s:.0f} seconds.", is_seen=True
            )
        text = f"{holder} was the last one to write into the vault {self._vault.url}."
        raise LeaseHeld(
            f"{text} This server waits {needed_s:.0f} seconds to see whether that one is still writing.", is_seen=False
        )

    def _replace_token(self, token: LeaseToken, delay_s: float = 0) -> None:
        """Writes a token, and then checks that it is the newest.

        In this order, a server that takes over either is seen here or sees this token and deletes it.
        """
        written_s = self._seconds()
        self._put_token(token)
        if delay_s:
            self._sleep(delay_s)
        older = [one for one in self._check_not_superseded() if one < token]
        self._confirmed, self._stored = (token, self._own_text), token
        self._revoke(older)
        self._renewed_s = written_s

    def _report(self, token: LeaseToken) -> None:
        self._on_token(self._last_token.key, token.name)
        self._reported_s = self._seconds()

    def _put_token(self, token: LeaseToken) -> None:
        self._last_token.save(token, self._stored)
        self._report(token)
        self._renewed_s = -inf  # until this token is confirmed
        self._own_token = token  # set first: the token may be stored even if the write fails
        self._own_text = json.dumps({**self._identity, "number": self._number()}).encode()
        try:
            sealed = seal(token.name, self._own_text, self._vault.keyring)
            self._vault.put_stored(token.name, sealed.stored, sync_directory=True, is_new=True)
        except UnfitArchive:
            self._yield_to_clone()

    def _check_own_token(self, token: LeaseToken) -> bool:
        """Raises LeaseHeld unless the token is unchanged, or is missing (False) with no newer one present."""
        try:
            stored = self._vault.get(token.name)
        except NotInVault:
            self._check_not_superseded()
            return False
        if stored != self._own_text or self._tokens_stay:
            self._check_not_superseded()
        if stored != self._own_text:
            self._yield_to_clone()
        return True

    def _not_held(self) -> LeaseHeld:
        return LeaseHeld(f"This server does not hold the lease on the vault {self._vault.url}.", is_seen=False)

    def _yield_to_clone(self) -> NoReturn:
        """Gives up the lease to a clone of this server, which has written the same token."""
        token, self._own_token, self._confirmed = self._own_token, None, None
        assert token is not None
        self._last_token.disown(token)
        raise LeaseHeld(
            f"A clone of this server, with the same data directory, writes into the vault {self._vault.url}.",
            is_seen=True,
        )

    def _check_not_superseded(self) -> list[LeaseToken]:
        """Lists the tokens. Raises LeaseHeld if one is newer than this server's."""
        mine, tokens = self._own_token, list_tokens(self._vault, self._stored if self.deletion_refusal else None)
        assert mine is not None
        if tokens and tokens[-1] > mine and tokens[-1].writer == mine.writer:
            self._yield_to_clone()
        if tokens and tokens[-1] > mine:
            self._own_token = self._confirmed = None
            self._vault.discard(*(token.name for token in tokens if token.writer == mine.writer))
            raise LeaseHeld(
                f"{_describe_holder(self._vault, tokens[-1])} has taken over the vault {self._vault.url}.", is_seen=True
            )
        return tokens
