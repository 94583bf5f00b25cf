"""Authentication: SCRAM credentials (StoredKey and ServerKey, never a password) and throttling of failed logins.

Invariant: a leaked credential cannot be used to log in, and an unknown user gets the same responses as one whose
password has the default iteration count.
"""

import base64
import hashlib
import hmac
import os
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Final

from msgspec import Struct

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.users import StoredCredential, StoredKeys
from rewinddb.operating_system.os_calls import monotonic_seconds

DEFAULT_ITERATIONS: Final = 4096  # as in RethinkDB; also reported for unknown users
_SALT_BYTES: Final = 16
_MAX_CACHED_KEYS: Final = 64


Keys = tuple[bytes, bytes]
"""(StoredKey, ServerKey) of RFC 5802."""


class Credential(Struct, frozen=True):
    """The stored form of a password (RFC 5802). It can verify a password but cannot be used to log in.

    Attributes:
        latin1: Keys for the password's Latin-1 encoding, if that differs from UTF-8. The official Python driver encodes
            passwords as Latin-1.
    """

    salt: bytes
    iterations: int
    stored_key: bytes
    server_key: bytes
    latin1: Keys | None = None

    @property
    def keys(self) -> tuple[Keys, Keys]:
        """The accepted key pairs. There are always two, so that login time does not depend on the password."""
        keys = (self.stored_key, self.server_key)
        return keys, self.latin1 or keys

    def matches(self, password: str | bytes) -> bool:
        """Checks a password. Costs `iterations` rounds of PBKDF2 (about 0.4 µs each)."""
        stored_key, _ = _derive_keys(password, self.salt, self.iterations)
        return any(hmac.compare_digest(stored_key, own) for own, _ in self.keys)

    def __repr__(self) -> str:
        return f"Credential(iterations={self.iterations})"  # keys stay out of logs

    def to_document(self) -> StoredCredential:
        salt, stored_key, server_key = _encode(self.salt, self.stored_key, self.server_key)
        latin1 = None
        if self.latin1 is not None:
            latin1_stored, latin1_server = _encode(*self.latin1)
            latin1 = StoredKeys(salt=salt, stored_key=latin1_stored, server_key=latin1_server)
        return StoredCredential(
            salt=salt, iterations=self.iterations, stored_key=stored_key, server_key=server_key, latin1=latin1
        )

    @classmethod
    def from_document(cls, document: StoredCredential) -> Credential:
        latin1 = document.latin1
        return cls(
            base64.b64decode(document.salt),
            document.iterations,
            *_decode_keys(document),
            _decode_keys(latin1) if latin1 is not None and latin1.salt == document.salt else None,
        )


def _encode(*values: bytes) -> list[str]:
    return [base64.b64encode(value).decode() for value in values]


def _decode_keys(document: StoredKeys) -> Keys:
    return base64.b64decode(document.stored_key), base64.b64decode(document.server_key)


def make_credential(
    password: str, iterations: int = DEFAULT_ITERATIONS, random_bytes: Callable[[int], bytes] = os.urandom
) -> Credential:
    """Derives a credential with a new random salt. `iterations` must be at least 1."""
    salt = random_bytes(_SALT_BYTES)
    latin1 = None if password.isascii() else password.encode("latin-1", "replace")
    is_latin1 = latin1 is not None and latin1.decode("latin-1") == password
    return Credential(
        salt,
        iterations,
        *_derive_keys(password, salt, iterations),
        _derive_keys(latin1, salt, iterations) if latin1 is not None and is_latin1 else None,
    )


def passwordless_admin(random_bytes: Callable[[int], bytes] = os.urandom) -> Credential:
    """Returns the initial `admin` credential: an empty password with one iteration, as in RethinkDB."""
    return make_credential("", 1, random_bytes)


def _derive_keys(password: str | bytes, salt: bytes, iterations: int) -> Keys:
    """See RFC 5802, section 3."""
    secret = password.encode("utf-8", "surrogatepass") if isinstance(password, str) else password
    return keys_from_salted_password(hashlib.pbkdf2_hmac("sha256", secret, salt, iterations))


def keys_from_salted_password(salted: bytes) -> Keys:
    """RethinkDB stores the salted password, which suffices to log in. These keys do not."""
    stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    return stored_key, hmac.digest(salted, b"Server Key", "sha256")


@dataclass(slots=True)
class _Failures:
    count: int
    decay_start_s: float  # start of the current decay interval
    blocked_until: float = 0.0


class LoginThrottle:
    """Throttles password guessing. After a few failures, attempts are delayed; the delay doubles with each failure.

    Failures are counted per (address, user) pair, per address and per user. The per-address delay applies only to users
    who failed repeatedly from that address, so clients behind one proxy do not delay each other. A pair that has logged
    in before is delayed by at most half a second, so neither attackers nor applications with an old password lock out
    clients with the right one. Counts decay over time; quickly for an address, which may be shared.
    """

    # (failures before the first delay, maximum delay in seconds, seconds until one failure expires)
    PAIR: Final = (5, 60.0, 60.0)
    TRUSTED: Final = (5, 0.5, 60.0)
    ADDRESS: Final = (20, 60.0, 5.0)
    USER: Final = (50, 2.0, 5.0)
    INITIAL_DELAY_S: Final = 0.25
    FAILURES_BEFORE_ADDRESS_DELAY: Final = 3  # failures of a user at an address before the per-address delay applies
    MAX_ENTRIES: Final = 10_000
    EVICTION_SAMPLE: Final = 32  # eviction picks the entry with the fewest failures among this many oldest

    def __init__(self, seconds: MonotonicClock = monotonic_seconds) -> None:
        self._seconds = seconds
        self._failures: OrderedDict[tuple[str | None, str | None], _Failures] = OrderedDict()
        self._trusted: OrderedDict[tuple[str, str], None] = OrderedDict()

    def wait_s(self, address: str, user: str) -> float:
        """Returns the seconds that an attempt must wait from now, or 0.0."""
        if not self._failures:
            return 0.0
        now = self._seconds()
        return max([0.0, *(entry.blocked_until - now for entry in self._applicable_failures(address, user))])

    def queue_attempt(self, address: str, user: str) -> float:
        """Like `wait_s`, but also queues the attempt, so that later attempts wait behind it."""
        wait_s = self.wait_s(address, user)
        if wait_s <= 0.0:
            return 0.0
        now = self._seconds()
        for entry in self._applicable_failures(address, user):
            if entry.blocked_until > now:
                entry.blocked_until += self.INITIAL_DELAY_S
        return wait_s

    def _applicable_failures(self, address: str, user: str) -> list[_Failures]:
        own = self._failures.get((address, user))
        found = [own]
        if (address, user) not in self._trusted:
            found.append(self._failures.get((None, user)))
            if own is not None and own.count >= self.FAILURES_BEFORE_ADDRESS_DELAY:
                found.append(self._failures.get((address, None)))
        return [entry for entry in found if entry is not None]

    def record_attempt(self, address: str, user: str, success: bool) -> None:
        """Records the outcome of an attempt."""
        if success:
            self._failures.pop((address, user), None)
            _lru_put(self._trusted, (address, user), None, self.MAX_ENTRIES)
            return
        for key, (free_attempts, max_wait_s, decay_s) in (
            ((address, user), self.TRUSTED if (address, user) in self._trusted else self.PAIR),
            ((address, None), self.ADDRESS),
            ((None, user), self.USER),
        ):
            self._fail(key, free_attempts, max_wait_s, decay_s)

    def _fail(self, key: tuple[str | None, str | None], free_attempts: int, max_wait_s: float, decay_s: float) -> None:
        now = self._seconds()
        entry = self._failures.get(key)
        if entry is None:
            entry = _Failures(0, now)
        expired = int((now - entry.decay_start_s) / decay_s)
        entry.decay_start_s += expired * decay_s
        entry.count = max(0, entry.count - expired) + 1
        if entry.count >= free_attempts:
            entry.blocked_until = now + min(
                max_wait_s, self.INITIAL_DELAY_S * 2.0 ** min(entry.count - free_attempts, 30)
            )
        self._failures[key] = entry
        self._failures.move_to_end(key)
        if len(self._failures) > self.MAX_ENTRIES:  # random names must not evict those under attack
            oldest = islice(self._failures, self.EVICTION_SAMPLE)
            del self._failures[min(oldest, key=lambda old: self._failures[old].count)]


def _lru_put[K, V](table: OrderedDict[K, V], key: K, value: V, limit: int) -> None:
    table[key] = value
    table.move_to_end(key)
    if len(table) > limit:
        table.popitem(last=False)


class CredentialCache:
    """Looks up credentials by user name, parsing each user document once.

    Args:
        document_of: Returns a user's document, or None for an unknown user.
    """

    def __init__(self, document_of: Callable[[str], StoredCredential | None]) -> None:
        self._document_of = document_of
        self._cache: dict[str, tuple[StoredCredential, Credential]] = {}

    def lookup(self, user: str) -> Credential | None:
        """Returns the user's credential, or None for an unknown user."""
        document = self._document_of(user)
        if document is None:
            self._cache.pop(user, None)
            return None
        cached = self._cache.get(user)
        if cached is None or cached[0] is not document:
            cached = self._cache[user] = document, Credential.from_document(document)
        return cached[1]


class UserDirectory:
    """Verifies logins and throttles failed attempts.

    Args:
        lookup: Returns a user's Credential, or None for an unknown user. Called for each login.
        secret: Random bytes, constant for the life of the data directory. The salts of unknown users derive from it.
    """

    def __init__(
        self, lookup: Callable[[str], Credential | None], secret: bytes, seconds: MonotonicClock = monotonic_seconds
    ) -> None:
        self._lookup = lookup
        self._secret = secret
        self._throttle = LoginThrottle(seconds)
        self.on_next_failure: Callable[[], object] | None = None  # called once, before the client learns of it
        self._verified_keys: OrderedDict[bytes, Credential] = OrderedDict()  # by key digest; avoids repeating PBKDF2
        self._is_empty_password: dict[Credential, bool] = {}  # for the current credential only

    def verifier(self, user: str) -> Credential:
        """Returns the user's credential. An unknown user gets a stable dummy that matches no password."""
        credential = self._lookup(user)
        if credential is not None:
            return credential
        name = user.encode("utf-8", "surrogatepass")
        salt = self._mac(b"salt " + name)[:_SALT_BYTES]
        return Credential(salt, DEFAULT_ITERATIONS, self._mac(b"stored " + name), self._mac(b"server " + name))

    def refusal(self, address: str, user: str, max_delay_s: float = 0.0) -> str | None:
        """Returns the reason to reject an attempt unchecked, if its delay would exceed `max_delay_s`, or None."""
        wait_s = self._throttle.wait_s(address, user)
        return f"Too many failed logins; try again in {wait_s:.1f} seconds." if wait_s > max_delay_s else None

    def queue_attempt(self, address: str, user: str) -> float:
        """Queues an attempt and returns the seconds that it must wait before it is checked."""
        return self._throttle.queue_attempt(address, user)

    def record_attempt(self, address: str, user: str, success: bool) -> None:
        """Records the outcome of an attempt."""
        self._throttle.record_attempt(address, user, success)
        if not success and self.on_next_failure is not None:
            notify, self.on_next_failure = self.on_next_failure, None
            notify()

    def verify_key(self, user: str, key: bytes) -> bool:
        """Whether `key` is the user's password. May cost `iterations` rounds of PBKDF2: see `is_cheap_to_verify`."""
        credential = self.verifier(user)
        named = user.encode("utf-8", "surrogatepass") + b"\0" + key
        # Keyed BLAKE2 is five times as fast as an HMAC.
        digest = hashlib.blake2b(named, key=self._secret[: hashlib.blake2b.MAX_KEY_SIZE]).digest()
        if self._verified_keys.get(digest) == credential:
            return True
        is_valid = credential.matches(key)
        if is_valid:
            _lru_put(self._verified_keys, digest, credential, _MAX_CACHED_KEYS)
        return is_valid

    def is_cheap_to_verify(self, user: str) -> bool:
        """Whether `verify_key` takes a few milliseconds at most, so that it may run on the reactor's thread."""
        return self.verifier(user).iterations <= 2 * DEFAULT_ITERATIONS

    def needs_password(self, user: str = "admin") -> bool:
        """Whether the user exists and the empty password is wrong."""
        credential = self._lookup(user)
        if credential is None:
            return False
        if credential not in self._is_empty_password:
            self._is_empty_password = {credential: credential.matches("")}
        return not self._is_empty_password[credential]

    def _mac(self, data: bytes) -> bytes:
        return hmac.digest(self._secret, data, "sha256")
