"""Only one server writes to a vault, whatever was copied, paused or partitioned, and takeover is automatic."""

import copy
import json
import shutil
import threading
from contextlib import suppress
from copy import replace

import pytest
from fsspec.implementations.memory import MemoryFileSystem

from rewinddb.backup.vaults.archiving.lease import (
    CONTESTED_LEASE_TIMEOUT_S,
    LEASE_TIMEOUT_S,
    POLL_INTERVAL_S,
    VISIBILITY_DELAY_S,
    LeaseHeld,
    WriterLease,
    check_lease,
    list_tokens,
)
from rewinddb.backup.vaults.archiving.lease_tokens import (
    IDLE_RENEW_INTERVAL_S,
    MAX_MISSED_RENEWALS,
    MAX_UNSTORED_RENEWALS,
    RENEW_INTERVAL_S,
    LastToken,
    LeaseToken,
    merge_token_records,
    parse_token,
    save_token,
    token_records,
)
from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.vault import Vault, VaultUnavailable
from tests.backup.faults import make_faulty
from tests.backup.vault_kit import OfflineVault, new_vault, segment_name


class World:
    """Servers with data directories, one vault and one clock."""

    def __init__(self, tmp_path, url):
        self.s = 1000.0
        self.url = url
        self.directories = tmp_path
        self.reported = []
        OfflineVault(url).claim("c1", 1)

    def folder(self, name):
        folder = self.directories / name
        folder.mkdir()
        (folder / "lock").touch()
        return folder

    def copy(self, name, copied):
        """Like `cp -a`."""
        shutil.copytree(self.directories / name, self.directories / copied)
        return self.directories / copied

    def server(self, folder, vault=None):
        def sleep(seconds):
            self.s += seconds

        return WriterLease(
            vault or OfflineVault(self.url), folder, lambda *token: self.reported.append(token), lambda: self.s, sleep
        )

    def wait(self, waiting, seconds, *writing):
        """Polls for the lease while the others renew theirs. Returns when it was acquired, or None."""
        until, began = self.s + seconds, self.s
        while self.s < until:
            self.s += POLL_INTERVAL_S
            for server in writing:
                server.check()
            try:
                waiting.acquire()
                return self.s - began
            except LeaseHeld as error:
                self.error = error
        return None


@pytest.fixture(params=["memory", "file"])
def world(request, tmp_path):
    MemoryFileSystem.store.clear()
    return World(tmp_path, f"{request.param}://{tmp_path}/vault")


@pytest.fixture
def original(world):
    server = world.server(world.folder("a"))
    assert not server.acquire()  # nobody else was ever here
    return server


@pytest.mark.slow
def test_copy_waits_while_the_original_writes_and_then_takes_over(world, original):
    copy = world.server(world.copy("a", "b"))
    assert world.wait(copy, 300, original) is None
    assert world.error.is_seen and "data directory" in str(world.error) and "--as-new-cluster" in str(world.error)
    with pytest.raises(LeaseHeld):
        check_lease(OfflineVault(world.url), world.directories / "b")
    check_lease(OfflineVault(world.url), world.directories / "a")
    assert world.wait(copy, 50) is None, "the original may have been paused"
    original.check()
    took_s = world.wait(copy, 2 * CONTESTED_LEASE_TIMEOUT_S)
    assert CONTESTED_LEASE_TIMEOUT_S - RENEW_INTERVAL_S <= took_s <= CONTESTED_LEASE_TIMEOUT_S + 3 * POLL_INTERVAL_S
    check_lease(OfflineVault(world.url), world.directories / "b")
    world.s += RENEW_INTERVAL_S
    with pytest.raises(LeaseHeld, match="taken over"):
        original.check()


def test_job_may_write_while_its_server_acquires_the_lease_again(world, original):
    vault, folder = OfflineVault(world.url), world.directories / "a"
    [stored] = list_tokens(vault)
    for renewal in range(2):
        LastToken(folder, vault.label()).save(LeaseToken(stored.epoch + 1, "ab" * 8, renewal))
        assert check_lease(vault, folder) == stored.name
    vault.put(LeaseToken(stored.epoch + 1, "cd" * 8, 0).name, b"{}")
    with pytest.raises(LeaseHeld):
        check_lease(vault, folder)


def test_same_data_directory_resumes_at_once_on_any_host(world, original, monkeypatch):
    monkeypatch.setattr("socket.gethostname", lambda: "another-container")
    assert not world.server(world.directories / "a").acquire()
    assert len(list_tokens(OfflineVault(world.url))) == 1


def test_emptied_vault_gets_no_token_and_can_be_recreated(world, original):
    vault = OfflineVault(world.url)
    for name in ("vault.json", *(token.name for token in list_tokens(vault))):
        vault.delete(name)
    world.s += RENEW_INTERVAL_S
    with pytest.raises(VaultMissing, match="mounted"):
        original.check()
    assert list_tokens(vault) == []
    vault.claim("c1", 2)
    assert not world.server(world.directories / "a").acquire()


def test_copy_that_starts_immediately_waits_too(world, original):
    """The copied directory also has the newest token."""
    copy = world.server(world.copy("a", "b"))
    with pytest.raises(LeaseHeld):
        copy.acquire()


def test_snapshot_is_outdated_as_soon_if_the_holder_renews_rarely(world, monkeypatch):
    """A snapshot of the disk has the same inodes, so only its old token shows that it is a copy."""
    monkeypatch.setattr("rewinddb.backup.vaults.archiving.lease_tokens.data_dir_inode", lambda folder: 7)
    original = world.server(world.folder("a"))
    original.acquire()
    snapshot = world.server(world.copy("a", "b"))
    for _ in range(MAX_MISSED_RENEWALS + 1):
        world.s += RENEW_INTERVAL_S
        original.check(IDLE_RENEW_INTERVAL_S)
    assert [parse_token(name).renewal for _, name in world.reported] == [0, 0, 0, 3]
    with pytest.raises(LeaseHeld):
        snapshot.acquire()


def test_takeover_during_a_renewal_is_noticed_before_the_write(world, original):
    """The new holder has deleted the old token, and does not know of the next one."""
    vault, heir = OfflineVault(world.url), LeaseToken(9, "f" * 16, 0)

    def take_over(key, name):
        vault.delete_many(token.name for token in list_tokens(vault))
        vault.put(heir.name, b"{}")

    lease = WriterLease(vault, world.directories / "a", lambda *token: hook(*token), lambda: world.s)
    hook = lambda key, name: None  # noqa: E731
    lease.acquire()
    hook = take_over
    world.s += RENEW_INTERVAL_S
    with pytest.raises(LeaseHeld, match="taken over"):
        lease.check()
    assert list_tokens(vault) == [heir]


def test_other_thread_verifies_the_lease_across_a_renewal(small):
    renewals = []
    lease = small.server(
        small.folder("a"), make_faulty(OfflineVault(small.url), lambda name: renewals and renewals.pop()())
    )
    lease.acquire()
    small.s += RENEW_INTERVAL_S
    renewals.append(lambda: lease.check() and None)  # deletes the token that is about to be read
    lease.verify()
    [token] = list_tokens(OfflineVault(small.url))
    assert token.renewal == 1
    OfflineVault(small.url).delete(token.name)
    with pytest.raises(LeaseHeld):
        lease.verify()


def test_next_leader_takes_over_at_once(world, original):
    follower = world.folder("b")
    key, token = world.reported[-1]
    save_token(follower, key, token)
    world.s += RENEW_INTERVAL_S
    original.check()  # this sign was lost on its way
    assert not world.server(follower).acquire()
    world.s += RENEW_INTERVAL_S
    with pytest.raises(LeaseHeld):
        original.check()


def test_paused_process_checks_the_lease_before_writing(world, original):
    heir = world.server(world.copy("a", "b"))
    assert world.wait(heir, 300) is not None  # meanwhile the original stood still
    with pytest.raises(LeaseHeld):
        original.check()
    heir.check()


def test_simultaneous_takeover_has_one_winner(world, original):
    one, other = (world.server(world.copy("a", name)) for name in "bc")
    with pytest.raises(LeaseHeld):
        one.acquire()
    with pytest.raises(LeaseHeld):
        other.acquire()
    outcomes = []

    def meanwhile(seconds):
        one._sleep = lambda seconds: None
        outcomes.append(attempt(other))

    def attempt(server):
        try:
            server.acquire()
            return True
        except LeaseHeld:
            return False

    for _ in range(20):  # both have seen all the same
        world.s += POLL_INTERVAL_S
        one._sleep = meanwhile
        first = attempt(one)
        if outcomes:
            break
        attempt(other)
    assert [first, *outcomes].count(True) == 1
    assert len(list_tokens(OfflineVault(world.url))) == 1


def test_unreachable_vault_does_not_count_as_idle_time(monkeypatch, world, original):
    vault = OfflineVault(world.url)
    copy = world.server(world.copy("a", "b"), vault)
    with pytest.raises(LeaseHeld):
        copy.acquire()

    def unreachable(vault, folder):
        raise VaultUnavailable("no route")

    with monkeypatch.context() as patched:
        patched.setattr(Vault, "names", unreachable)
        for _ in range(40):  # two minutes
            world.s += POLL_INTERVAL_S
            with pytest.raises(VaultUnavailable, match="no route"):
                copy.acquire()
    assert world.wait(copy, LEASE_TIMEOUT_S - POLL_INTERVAL_S) is None


def test_suspended_time_does_not_count_as_idle_time(world, original):
    copy = world.server(world.copy("a", "b"))
    with pytest.raises(LeaseHeld):
        copy.acquire()
    world.s += 3600
    with pytest.raises(LeaseHeld):
        copy.acquire()


def test_writer_without_leases_is_detected_by_its_marks(world):
    """Such a version marks the end of the log every ten seconds."""
    vault = OfflineVault(world.url)
    vault.put("marks/0000000000000005-000000000001", b"")
    copy = world.server(world.folder("b"))
    for number in range(2, 12):
        assert world.wait(copy, 10) is None
        vault.put(f"marks/0000000000000005-{number:012x}", b"")
        vault.delete(f"marks/0000000000000005-{number - 1:012x}")
    assert world.error.is_seen
    assert world.wait(copy, 2 * CONTESTED_LEASE_TIMEOUT_S) <= CONTESTED_LEASE_TIMEOUT_S + 3 * POLL_INTERVAL_S


def test_simultaneous_tokens_are_resolved_after_the_visibility_delay(world, original):
    """Each server writes its token before it sees the other's."""
    decided, settled = threading.Barrier(2, timeout=20), threading.Barrier(2, timeout=20)
    outcomes, pauses = {}, []

    def settle(seconds):
        pauses.append(seconds)
        settled.wait()

    def take_over(name, folder):
        clock = [0.0]
        lease = WriterLease(OfflineVault(world.url), folder, lambda *token: decided.wait(), lambda: clock[0], settle)
        try:
            while True:
                clock[0] += POLL_INTERVAL_S
                try:
                    outcomes[name] = lease.acquire()
                    return
                except LeaseHeld as error:
                    if decided.n_waiting == 0 and "has taken over" in str(error):
                        outcomes[name] = error
                        return
        except threading.BrokenBarrierError as error:
            outcomes[name] = error

    threads = [threading.Thread(target=take_over, args=(name, world.copy("a", name))) for name in "bc"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert {type(outcome) for outcome in outcomes.values()} == {bool, LeaseHeld}
    assert pauses == [VISIBILITY_DELAY_S] * 2
    assert len(list_tokens(OfflineVault(world.url))) == 1


def test_deleted_tokens_are_rewritten_by_the_same_server(world, original):
    vault = OfflineVault(world.url)
    for name, _ in vault.names("writers"):
        vault.delete(name)
    assert not world.server(world.directories / "a").acquire()
    assert len(list_tokens(vault)) == 1


def test_uncontested_takeover_uses_the_short_timeout(world, original):
    copy = world.server(world.copy("a", "b"))
    assert LEASE_TIMEOUT_S - RENEW_INTERVAL_S <= world.wait(copy, 300) <= LEASE_TIMEOUT_S + 3 * POLL_INTERVAL_S


def test_frozen_virtual_machine_writes_nothing_after_a_takeover(world, original):
    copy = world.server(world.copy("a", "b"))
    assert world.wait(copy, 300) is not None
    original._seconds = lambda now=original._renewed_s: now  # it was paused all the while, and does not know
    with pytest.raises(LeaseHeld):
        original.check()
    copy.check()


@pytest.mark.parametrize("lag", [0, 1, 3])
def test_one_of_two_running_clones_keeps_the_lease(world, lag, monkeypatch):
    """A running virtual machine was cloned, with its inodes and the server's memory."""
    monkeypatch.setattr("rewinddb.backup.vaults.archiving.lease_tokens.data_dir_inode", lambda folder: 7)
    original = world.server(world.folder("a"))
    original.acquire()
    clone = copy.copy(original)
    clone._last_token = LastToken(world.copy("a", "b"), OfflineVault(world.url).label())
    clone.check()
    outcomes = []
    for server, beats in ((original, 1 + lag), (clone, 1)):
        world.s += RENEW_INTERVAL_S
        with suppress(LeaseHeld):
            for _ in range(beats):
                server.check()
                world.s += RENEW_INTERVAL_S
            outcomes.append(server)
    assert outcomes == [original]
    original.check()
    with pytest.raises(LeaseHeld):
        clone.acquire()


@pytest.mark.parametrize("is_refused", [True, False])
def test_clones_that_write_the_same_token_leave_one_holder(world, monkeypatch, is_refused):
    """Some stores refuse the second token of that name; in others it replaces the first."""
    monkeypatch.setattr("rewinddb.backup.vaults.archiving.lease_tokens.data_dir_inode", lambda folder: 7)
    original = world.server(world.folder("a"))
    original.acquire()
    clone = copy.copy(original)
    clone._last_token = LastToken(world.copy("a", "b"), OfflineVault(world.url).label())
    world.s += RENEW_INTERVAL_S
    if is_refused:
        original._on_token = lambda *token: clone.check()
    else:
        original.check()
        [token] = list_tokens(original._vault)
        original._vault.delete(token.name)
        clone._put_token(token)
    with pytest.raises(LeaseHeld, match=r"^A clone of this server") as refused:
        original.check()
    assert refused.value.is_seen
    clone.check()
    for call in (original.check, original.verify):
        with pytest.raises(LeaseHeld, match="does not hold the lease"):
            call()
    with pytest.raises(LeaseHeld):
        original.acquire()
    world.s += RENEW_INTERVAL_S
    clone.check()


TOKEN = LeaseToken(26, "ab" * 8, 16)


@pytest.fixture
def small(tmp_path):
    return World(tmp_path, new_vault().url)


def test_tokens_are_ordered_numerically_and_other_names_are_ignored(small):
    assert TOKEN.name == "writers/0000001a-abababababababab-00000010" and parse_token(TOKEN.name) == TOKEN
    vault, tokens = OfflineVault(small.url), [LeaseToken(9, "f" * 16, 99), replace(TOKEN, renewal=15), TOKEN]
    for name in (*(token.name for token in tokens), "writers/notes", f"{TOKEN.name}.old"):
        vault.put(name, b"")
    assert list_tokens(vault) == tokens


@pytest.mark.parametrize(
    ("newest", "is_remembered", "is_token_passed"),
    [
        (TOKEN, True, True),
        (replace(TOKEN, renewal=16 + MAX_MISSED_RENEWALS), True, True),
        (replace(TOKEN, renewal=16 - MAX_UNSTORED_RENEWALS), True, True),
        (replace(TOKEN, renewal=17 + MAX_MISSED_RENEWALS), False, True),
        (replace(TOKEN, renewal=15 - MAX_UNSTORED_RENEWALS), False, True),
        (replace(TOKEN, epoch=27), False, False),
        (replace(TOKEN, writer="cd" * 8), False, False),
    ],
)
def test_owner_of_the_newest_token(small, newest, is_remembered, is_token_passed):
    """It is recognized from the data directory, or from the token that the leader passes to a job."""
    vault, folder, empty = OfflineVault(small.url), small.folder("a"), small.folder("b")
    lease = small.server(folder)

    def may_write(*how):
        with suppress(LeaseHeld):
            check_lease(vault, *how)
            return True
        return False

    assert (
        may_write(empty)
        and may_write(empty, TOKEN.name)
        and (lease.is_last_writer(), lease.other_writer()) == (False, "")
    )
    LastToken(folder, vault.label()).save(TOKEN)
    for token, host in ((LeaseToken(1, "0" * 16, 0), "old"), (LeaseToken(2, "0" * 16, 0), "older"), (newest, "far")):
        vault.put(token.name, json.dumps({"host": host, "data_dir": "/data"}).encode())
    assert (may_write(folder), may_write(empty, TOKEN.name), may_write(empty)) == (
        is_remembered,
        is_token_passed,
        False,
    )
    assert lease.is_last_writer() == is_remembered
    other = "Another server, on far with the data directory /data,"
    assert lease.other_writer() == ("" if is_remembered else other)
    with pytest.raises(LeaseHeld, match=f"^{other}") as refused:
        check_lease(vault, empty)
    assert refused.value.is_seen


@pytest.mark.parametrize("text", ["", "{", "{}", "[]", '{"sign": 5}', '{"sign": "none", "folder": %d}'])
def test_unreadable_saved_token_matches_nothing(small, text):
    vault, folder = OfflineVault(small.url), small.folder("a")
    last_token = LastToken(folder, vault.label())
    last_token.save(TOKEN)
    assert last_token.matches(TOKEN) and LastToken(folder, dict(reversed(vault.label().items()))).matches(TOKEN)
    assert not LastToken(folder, {**vault.label(), "id": "of another vault"}).matches(TOKEN)
    [file] = (folder / "writers").iterdir()
    file.write_text(text.replace("%d", str((folder / "lock").stat().st_ino)))
    vault.put(TOKEN.name, text.encode())
    assert small.server(folder).other_writer() == "Another server"


def test_renewal_replaces_the_last_token(small):
    vault, lease = OfflineVault(small.url), small.server(small.folder("a"))
    for call in (lease.check, lease.verify):
        with pytest.raises(LeaseHeld, match="does not hold the lease") as refused:
            call()
        assert not refused.value.is_seen
    lease.acquire()
    [first] = list_tokens(vault)
    assert (first.epoch, first.renewal, small.s) == (1, 0, 1000.0), "there was nobody to wait for"
    for seconds, renewal in (
        (0, 0),
        (RENEW_INTERVAL_S - 1, 0),
        (2, 1),
        (RENEW_INTERVAL_S - 1, 1),
        (2, 2),
        (9 * RENEW_INTERVAL_S, 5),
    ):
        small.s += seconds
        lease.check()
        assert list_tokens(vault) == [replace(first, renewal=renewal)]
    assert [name for _, name in small.reported] == [replace(first, renewal=renewal).name for renewal in (0, 1, 2, 5)]
    small.server(small.directories / "a").acquire()
    assert [(token.epoch, token.renewal) for token in list_tokens(vault)] == [(2, 0)]


@pytest.mark.parametrize("kind", ["before", "after"])
def test_token_of_a_failed_write_is_followed_by_the_next(small, kind):
    faults = []
    vault = make_faulty(OfflineVault(small.url), lambda name: faults.pop() if faults and name == "write" else None)
    lease = small.server(small.folder("a"), vault)
    lease.acquire()
    small.s += RENEW_INTERVAL_S
    faults.append(kind)
    with pytest.raises(VaultUnavailable, match="failed to write"):
        lease.check()
    lease.check()
    assert [token.renewal for token in list_tokens(vault)] == [2]


def test_superseded_holder_deletes_its_token_and_stops(small):
    vault, lease = OfflineVault(small.url), small.server(small.folder("a"))
    lease.acquire()
    vault.put(TOKEN.name, b'{"host": "far", "data_dir": "/data"}')
    small.s += RENEW_INTERVAL_S
    with pytest.raises(LeaseHeld, match=r"on far .* has taken over") as refused:
        lease.check()
    assert refused.value.is_seen and list_tokens(vault) == [TOKEN]
    vault.delete(TOKEN.name)
    with pytest.raises(LeaseHeld, match="does not hold the lease"):
        lease.check()
    assert list_tokens(vault) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", ["writers/new", "marks/new", segment_name(8, 9).name])
def test_any_change_restarts_and_lengthens_the_wait(small, name):
    vault, lease = OfflineVault(small.url), small.server(small.folder("a"))
    for old in (TOKEN, segment_name(1, 4), segment_name(5, 7)):
        vault.put(old.name, b"")
    assert small.wait(lease, LEASE_TIMEOUT_S - POLL_INTERVAL_S) is None
    assert not small.error.is_seen and "was the last one to write" in str(small.error)
    vault.put(name, b"")
    assert (
        small.wait(lease, 2 * CONTESTED_LEASE_TIMEOUT_S)
        == POLL_INTERVAL_S + CONTESTED_LEASE_TIMEOUT_S + VISIBILITY_DELAY_S
    )
    assert small.error.is_seen and "silent for 300 seconds" in small.error.message
    vault.put(replace(TOKEN, epoch=99).name, b"")
    assert small.wait(lease, 2 * CONTESTED_LEASE_TIMEOUT_S) == POLL_INTERVAL_S + LEASE_TIMEOUT_S + VISIBILITY_DELAY_S
    assert [token.epoch for token in list_tokens(vault)] == [100]


def test_vault_without_tokens_is_waited_for(small):
    OfflineVault(small.url).put(segment_name(1, 7).name, b"")
    lease = small.server(small.folder("a"))
    assert small.wait(lease, LEASE_TIMEOUT_S) is None and "Another server" in str(small.error)
    small.s += POLL_INTERVAL_S
    assert lease.acquire()


def pass_on(source, target):
    for key, records in token_records(source).items():
        merge_token_records(target, key, records)
    return target


def test_token_outlives_the_members_that_received_it(world, original):
    third = pass_on(pass_on(world.directories / "a", world.folder("b")), world.folder("c"))
    assert not world.server(pass_on(world.copy("c", "copy"), world.folder("peer of copy"))).is_last_writer()
    assert not world.server(third).acquire()
    assert not world.server(pass_on(third, pass_on(world.directories / "a", world.folder("d")))).acquire()


@pytest.mark.parametrize("attempt", ["check", "acquire"])
def test_next_leader_takes_over_at_once_after_tokens_could_not_be_written(world, original, monkeypatch, attempt):
    def refuse(*arguments, **options):
        raise VaultUnavailable("No space left on device")

    follower = world.folder("b")
    monkeypatch.setattr(original._vault, "put_stored", refuse)
    for _ in range(20):
        world.s += RENEW_INTERVAL_S
        with pytest.raises(VaultUnavailable, match="No space"):
            getattr(original, attempt)()
        pass_on(world.directories / "a", follower)
    assert not world.server(follower).acquire()


def test_members_do_not_return_a_token_that_a_clone_has_taken(world, original):
    leader, vault = world.directories / "a", OfflineVault(world.url)
    follower = pass_on(leader, world.folder("b"))
    [token] = list_tokens(vault)
    vault.delete(token.name)
    vault.put(replace(token, renewal=1).name, b"{}")
    with pytest.raises(LeaseHeld, match="clone"):
        original.check()
    assert not world.server(pass_on(follower, leader)).is_last_writer()
