"""SCRAM credentials, login throttling and the handling of unknown users."""

import base64
import hashlib

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from rewinddb.model.documents import replace
from rewinddb.model.users import with_credential
from rewinddb.proxy.auth import (
    Credential,
    CredentialCache,
    LoginThrottle,
    UserDirectory,
    make_credential,
    passwordless_admin,
)
from tests.example_counts import examples
from tests.user_documents import new_user


class Clock:
    def __init__(self):
        self.now = 1000.0

    def __call__(self):
        return self.now


def directory(clock=None, **users):
    return UserDirectory(users.get, b"secret", clock or Clock())


def test_rfc_7677_example():
    salt = base64.b64decode("W22ZaJ0SNY7soEsUEjb6gQ==")
    credential = make_credential("pencil", 4096, lambda size: salt)
    assert base64.b64encode(credential.stored_key) == b"WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY="
    assert base64.b64encode(credential.server_key) == b"wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="


@settings(max_examples=examples(20))
@example("", "\0", 1)
@given(st.text(max_size=20), st.text(max_size=20), st.integers(1, 5))
def test_only_the_password_matches(password, other, iterations):
    credential = make_credential(password, iterations)
    assert credential.matches(password)
    # HMAC pads a short key with zeros (RFC 2104), so trailing zeros in a password are insignificant.
    assert credential.matches(other) == (other.rstrip("\0") == password.rstrip("\0"))
    assert Credential.from_document(credential.to_document()) == credential


@pytest.mark.parametrize(
    ("password", "forms"),
    [("pässwort", ["utf-8", "latin-1"]), ("plain", ["utf-8"]), ("p€ss", ["utf-8"]), ("пароль", ["utf-8"])],
)
def test_password_matches_in_each_driver_encoding(password, forms):
    credential = make_credential(password)
    assert Credential.from_document(credential.to_document()) == credential
    assert all(credential.matches(password.encode(form)) for form in forms)
    assert credential.matches(password)
    assert not credential.matches(password.encode("latin-1", "replace") + b"x")
    assert not credential.matches("p?sswort")
    assert not credential.matches(password.encode("latin-1", "replace")) or "latin-1" in forms or password.isascii()


def test_stale_latin1_keys_are_ignored():
    """Older versions leave `latin1` in the document when they change the password."""
    old, new = make_credential("für"), make_credential("other")
    left = with_credential(None, replace(new.to_document(), latin1=old.to_document().latin1))
    assert left.latin1 is not None
    assert not Credential.from_document(left).matches("für".encode("latin-1"))
    assert with_credential(left, new.to_document()).latin1 is None


def test_credential_repr_omits_keys():
    credential = make_credential("x", 1)
    assert repr(credential) == "Credential(iterations=1)"


def test_initial_admin_credential_matches_rethinkdb():
    credential = passwordless_admin()
    assert credential.iterations == 1
    assert credential.matches("")


def test_unknown_user_gets_a_stable_dummy_credential():
    users = directory(admin=passwordless_admin())
    first, again = users.verifier("nobody"), users.verifier("nobody")
    assert first == again
    assert first != users.verifier("somebody")
    assert (len(first.salt), first.iterations) == (16, 4096)
    assert not first.matches("")


def test_authorization_keys():
    users = directory(admin=make_credential("hunter2", 10))
    for _ in range(2):  # the second round uses the cache
        assert users.verify_key("admin", b"hunter2")
        assert not users.verify_key("admin", b"")
        assert not users.verify_key("nobody", b"hunter2")
    assert users.is_cheap_to_verify("admin")
    assert not directory(admin=make_credential("x", 20_000)).is_cheap_to_verify("admin")


def test_verified_key_is_cached(monkeypatch):
    users, derivations = directory(admin=make_credential("hunter2", 3)), []
    derive = hashlib.pbkdf2_hmac
    monkeypatch.setattr(hashlib, "pbkdf2_hmac", lambda *arguments: derivations.append(arguments) or derive(*arguments))
    for _ in range(5):
        assert users.verify_key("admin", b"hunter2")
    assert len(derivations) == 1


def test_password_change_invalidates_the_cache():
    users = {"admin": make_credential("old", 1)}
    known = UserDirectory(users.get, b"secret", Clock())
    assert known.verify_key("admin", b"old")
    assert known.needs_password()
    users["admin"] = make_credential("", 1)
    assert not known.verify_key("admin", b"old")
    assert known.verify_key("admin", b"")
    assert not known.needs_password()
    assert not known.needs_password("nobody")


def test_credential_cache_follows_the_documents():
    first, second = make_credential("a", 1), make_credential("b", 1)
    documents = {"bob": first.to_document()}
    credentials = CredentialCache(documents.get)
    assert credentials.lookup("bob") == first
    assert credentials.lookup("bob") is credentials.lookup("bob")
    documents["bob"] = second.to_document()
    assert credentials.lookup("bob") == second
    del documents["bob"]
    assert credentials.lookup("bob") is None


def test_delay_doubles_after_the_free_attempts():
    clock = Clock()
    throttle = LoginThrottle(clock)
    waits = []
    for _ in range(20):
        throttle.record_attempt("10.0.0.1", "admin", success=False)
        waits.append(throttle.wait_s("10.0.0.1", "admin"))
    assert waits[:4] == [0.0] * 4
    assert waits[4:7] == [0.25, 0.5, 1.0]
    assert max(waits) == 60.0
    clock.now += 60.0
    assert throttle.wait_s("10.0.0.1", "admin") == 0.0
    clock.now += 20 * LoginThrottle.PAIR[2]
    throttle.record_attempt("10.0.0.1", "admin", success=False)
    assert throttle.wait_s("10.0.0.1", "admin") == 0.0


def test_each_failure_expires_once():
    """Otherwise a long guessing attack would eventually escape throttling."""
    clock = Clock()
    throttle = LoginThrottle(clock)
    for _ in range(500):
        throttle.record_attempt("10.0.0.1", "admin", success=False)
        clock.now += LoginThrottle.PAIR[2] / 2
    assert throttle.wait_s("10.0.0.1", "admin") == LoginThrottle.PAIR[1] - LoginThrottle.PAIR[2] / 2


def test_delayed_attempts_are_queued():
    clock = Clock()
    throttle = LoginThrottle(clock)
    assert throttle.queue_attempt("10.0.0.1", "admin") == 0.0
    for _ in range(5):
        throttle.record_attempt("10.0.0.1", "admin", success=False)
    assert [throttle.queue_attempt("10.0.0.1", "admin") for _ in range(3)] == [0.25, 0.5, 0.75]
    assert throttle.queue_attempt("10.0.0.1", "other") == 0.0
    clock.now += 1.0
    assert throttle.queue_attempt("10.0.0.1", "admin") == 0.0


def test_old_failures_of_a_shared_address_expire():
    clock = Clock()
    throttle = LoginThrottle(clock)
    for number in range(1000):
        throttle.record_attempt("10.0.0.1", f"user{number % 300}", success=False)
        clock.now += 6.0
    assert throttle.wait_s("10.0.0.1", "somebody else") == 0.0


def test_successful_logins_cause_no_delay():
    throttle = LoginThrottle(Clock())
    for _ in range(200):
        throttle.record_attempt("10.0.0.1", "admin", success=True)
    assert [throttle.wait_s(address, "admin") for address in ("10.0.0.1", "10.0.0.2")] == [0.0, 0.0]


def test_success_clears_failures():
    throttle = LoginThrottle(Clock())
    for _ in range(4):
        throttle.record_attempt("10.0.0.1", "admin", success=False)
    throttle.record_attempt("10.0.0.1", "admin", success=True)
    throttle.record_attempt("10.0.0.1", "admin", success=False)
    assert throttle.wait_s("10.0.0.1", "admin") == 0.0


def test_address_delay_applies_only_to_failing_users():
    throttle = LoginThrottle(Clock())
    for number in range(40):
        throttle.record_attempt("10.0.0.1", f"user{number % 10}", success=False)
        throttle.record_attempt("10.0.0.1", "mallory", success=True)
    assert throttle.wait_s("10.0.0.1", "user3") > 0
    assert [throttle.wait_s("10.0.0.1", user) for user in ("mallory", "good", "admin")] == [0.0] * 3
    for _ in range(LoginThrottle.FAILURES_BEFORE_ADDRESS_DELAY):
        assert throttle.wait_s("10.0.0.1", "good") == 0.0
        throttle.record_attempt("10.0.0.1", "good", success=False)
    assert throttle.wait_s("10.0.0.1", "good") > 0
    assert throttle.wait_s("10.0.0.2", "user3") == 0.0


def test_active_address_stays_trusted(monkeypatch):
    monkeypatch.setattr(LoginThrottle, "MAX_ENTRIES", 50)
    throttle = LoginThrottle(Clock())
    for number in range(200):
        throttle.record_attempt("10.0.0.1", "app", success=True)
        throttle.record_attempt(f"10.0.1.{number}", "app", success=True)
    for _ in range(100):
        throttle.record_attempt("10.0.0.2", "app", success=False)
    assert throttle.wait_s("10.0.0.1", "app") == 0.0


def test_stale_password_does_not_lock_out_a_trusted_address():
    clock = Clock()
    throttle = LoginThrottle(clock)
    throttle.record_attempt("10.0.0.1", "app", success=True)
    for _ in range(1000):
        throttle.record_attempt("10.0.0.1", "app", success=False)
        assert throttle.wait_s("10.0.0.1", "app") <= 0.5
        clock.now += 0.2
    assert sum(throttle.queue_attempt("10.0.0.1", "app") > 2.0 for _ in range(6)) == 0


def test_random_names_do_not_evict_a_targeted_user(monkeypatch):
    monkeypatch.setattr(LoginThrottle, "MAX_ENTRIES", 100)
    throttle = LoginThrottle(Clock())
    for _ in range(8):
        throttle.record_attempt("10.0.0.1", "admin", success=False)
    for number in range(1000):
        throttle.record_attempt("10.0.0.1", f"none{number}", success=False)
    assert throttle.wait_s("10.0.0.1", "admin") > 1.0


def test_other_addresses_cannot_lock_out_a_trusted_one():
    throttle = LoginThrottle(Clock())
    throttle.record_attempt("10.0.0.9", "admin", success=True)
    for number in range(60):
        throttle.record_attempt(f"10.0.1.{number}", "admin", success=False)
    assert throttle.wait_s("10.0.0.9", "admin") == 0.0
    assert 0.0 < throttle.wait_s("10.0.0.8", "admin") <= 2.0


def test_throttle_state_is_bounded(monkeypatch):
    monkeypatch.setattr(LoginThrottle, "MAX_ENTRIES", 50)
    throttle = LoginThrottle(Clock())
    for number in range(500):
        throttle.record_attempt(f"a{number}", "x", success=False)
        throttle.record_attempt(f"a{number}", "y", success=True)
    assert len(throttle._failures) == 50
    assert len(throttle._trusted) == 50
    for _ in range(100):
        throttle.record_attempt("a", "y", success=False)
    assert throttle.wait_s("a499", "y") == 0.0, "where a user was last is known"
    assert throttle.wait_s("a0", "y") > 0.0


@pytest.mark.parametrize(("failures", "refused"), [(4, False), (5, True)])
def test_directory_refuses_throttled_attempts(failures, refused):
    users = directory()
    for _ in range(failures):
        users.record_attempt("a", "admin", success=False)
    assert (users.refusal("a", "admin") is not None) == refused
    if refused:
        assert users.refusal("a", "admin") == "Too many failed logins; try again in 0.2 seconds."
        assert users.refusal("a", "admin", max_delay_s=0.25) is None
        assert users.queue_attempt("a", "admin") == 0.25
        assert users.refusal("a", "admin", max_delay_s=0.25)


def test_new_credential_unlocks_and_keeps_other_fields():
    new = make_credential("new", 1)
    user = with_credential(new_user(is_locked=True, max_connections=3), new.to_document())
    assert (user.is_locked, user.max_connections, Credential.from_document(user)) == (False, 3, new)


def test_dummy_salt_depends_on_the_server_secret():
    one, other = (UserDirectory({}.get, secret).verifier("nobody") for secret in (b"one", b"other"))
    assert one.salt != other.salt and one.stored_key != other.stored_key


def test_needs_password_is_cached(monkeypatch):
    """The console checks this on every request."""
    users, derivations = directory(admin=make_credential("hunter2", 3)), []
    derive = hashlib.pbkdf2_hmac
    monkeypatch.setattr(hashlib, "pbkdf2_hmac", lambda *arguments: derivations.append(arguments) or derive(*arguments))
    assert [users.needs_password() for _ in range(3)] == [True] * 3
    assert len(derivations) == 1


@pytest.mark.parametrize(("passed_s", "wait_s"), [(59.0, 0.25), (60.0, 0.0)])
def test_failure_expires_after_its_decay_time(passed_s, wait_s):
    clock = Clock()
    throttle = LoginThrottle(clock)
    for _ in range(4):
        throttle.record_attempt("10.0.0.1", "admin", success=False)
    clock.now += passed_s
    throttle.record_attempt("10.0.0.1", "admin", success=False)
    assert throttle.wait_s("10.0.0.1", "admin") == wait_s


def test_idle_time_adds_no_free_attempts():
    clock = Clock()
    throttle = LoginThrottle(clock)
    throttle.record_attempt("10.0.0.1", "admin", success=False)
    clock.now += 100 * LoginThrottle.PAIR[2]
    for _ in range(LoginThrottle.PAIR[0]):
        assert throttle.wait_s("10.0.0.1", "admin") == 0.0
        throttle.record_attempt("10.0.0.1", "admin", success=False)
    assert throttle.wait_s("10.0.0.1", "admin") == LoginThrottle.INITIAL_DELAY_S


def test_recent_failures_survive_eviction(monkeypatch):
    monkeypatch.setattr(LoginThrottle, "MAX_ENTRIES", 12)
    monkeypatch.setattr(LoginThrottle, "EVICTION_SAMPLE", 2)
    throttle = LoginThrottle(Clock())
    for number in range(LoginThrottle.PAIR[0]):
        throttle.record_attempt("10.0.0.1", "admin", success=False)
        for _ in range(10):
            throttle.record_attempt(f"10.0.1.{number}", f"user{number}", success=False)
    assert throttle.wait_s("10.0.0.1", "admin") == LoginThrottle.INITIAL_DELAY_S
