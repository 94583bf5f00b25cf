"""One server writes into a vault, whatever was copied, paused or cut off; the next one takes over by itself."""

import copy
import json
import shutil
import threading
from contextlib import suppress
from dataclasses import replace

import pytest
from fsspec.implementations.memory import MemoryFileSystem

from rewinddb.backup.vaults.access import VaultMissing
from rewinddb.backup.vaults.lease import (
    CONTESTED_LEASE_TIMEOUT_S,
    LEASE_TIMEOUT_S,
    LEGACY_WRITER_TIMEOUT_S,
    MAX_MISSED_RENEWALS,
    POLL_INTERVAL_S,
    RENEW_INTERVAL_S,
    VISIBILITY_DELAY_S,
    LastToken,
    LeaseHeld,
    LeaseToken,
    WriterLease,
    check_lease,
    list_tokens,
    parse_token,
    save_token,
)
from rewinddb.backup.vaults.vault import Vault, VaultUnavailable
from tests.backup.faults import make_faulty
from tests.backup.vault_kit import new_vault


class World:
    """Servers with data folders, one vault, one clock."""

    def __init__(self, tmp_path, url):
        self.s = 1000.0
        self.url = url
        self.directories = tmp_path
        self.told = []
        Vault(url).claim("c1", 1)

    def folder(self, name):
        folder = self.directories / name
        folder.mkdir()
        (folder / "lock").touch()
        return folder

    def copy(self, name, copied):
        """As `cp -a` does."""
        shutil.copytree(self.directories / name, self.directories / copied)
        return self.directories / copied

    def server(self, folder, vault=None):
        def pause(seconds):
            self.s += seconds

        return WriterLease(
            vault or Vault(self.url), folder, lambda *sign: self.told.append(sign), lambda: self.s, pause
        )

    def wait(self, waiting, seconds, *writing):
        """`waiting` looks again and again while others go on; when it was its turn, or None."""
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


def test_a_copy_waits_as_long_as_the_original_writes_and_then_takes_over(world, original):
    copy = world.server(world.copy("a", "b"))
    assert world.wait(copy, 300, original) is None
    assert world.error.is_seen and "data folder" in str(world.error) and "--as-new-cluster" in str(world.error)
    with pytest.raises(LeaseHeld):
        check_lease(Vault(world.url), world.directories / "b")
    check_lease(Vault(world.url), world.directories / "a")
    assert world.wait(copy, 50) is None, "the original may have been paused"
    original.check()
    took_s = world.wait(copy, 2 * CONTESTED_LEASE_TIMEOUT_S)
    assert CONTESTED_LEASE_TIMEOUT_S - RENEW_INTERVAL_S <= took_s <= CONTESTED_LEASE_TIMEOUT_S + 3 * POLL_INTERVAL_S
    check_lease(Vault(world.url), world.directories / "b")
    world.s += RENEW_INTERVAL_S
    with pytest.raises(LeaseHeld, match="taken over"):
        original.check()


def test_the_same_folder_goes_on_at_once_whatever_the_machine_is_called(world, original, monkeypatch):
    monkeypatch.setattr("socket.gethostname", lambda: "another-container")
    assert not world.server(world.directories / "a").acquire()
    assert len(list_tokens(Vault(world.url))) == 1


def test_a_vault_that_was_emptied_gets_no_sign_and_can_be_made_anew_at_once(world, original):
    vault = Vault(world.url)
    for name in ("vault.json", *(sign.name for sign in list_tokens(vault))):
        vault.delete(name)
    world.s += RENEW_INTERVAL_S
    with pytest.raises(VaultMissing, match="mounted"):
        original.check()
    assert list_tokens(vault) == []
    vault.claim("c1", 2)
    assert not world.server(world.directories / "a").acquire()


def test_a_copy_that_is_started_at_once_waits_too(world, original):
    """The newest sign is in the copied folder as well."""
    copy = world.server(world.copy("a", "b"))
    with pytest.raises(LeaseHeld):
        copy.acquire()


def test_the_next_leader_of_a_cluster_goes_on_at_once(world, original):
    follower = world.folder("b")
    key, sign = world.told[-1]
    save_token(follower, key, sign)
    world.s += RENEW_INTERVAL_S
    original.check()  # this sign was lost on its way
    assert not world.server(follower).acquire()
    world.s += RENEW_INTERVAL_S
    with pytest.raises(LeaseHeld):
        original.check()


def test_a_paused_process_looks_before_it_writes_again(world, original):
    heir = world.server(world.copy("a", "b"))
    assert world.wait(heir, 300) is not None  # meanwhile the original stood still
    with pytest.raises(LeaseHeld):
        original.check()
    heir.check()


def test_of_two_that_take_over_at_the_same_time_one_stays(world, original):
    one, other = (world.server(world.copy("a", name)) for name in "bc")
    with pytest.raises(LeaseHeld):
        one.acquire()
    with pytest.raises(LeaseHeld):
        other.acquire()
    outcomes = []

    def meanwhile(seconds):
        one._pause = lambda seconds: None
        outcomes.append(attempt(other))

    def attempt(server):
        try:
            server.acquire()
            return True
        except LeaseHeld:
            return False

    for _ in range(20):  # both have seen all the same
        world.s += POLL_INTERVAL_S
        one._pause = meanwhile
        first = attempt(one)
        if outcomes:
            break
        attempt(other)
    assert [first, *outcomes].count(True) == 1
    assert len(list_tokens(Vault(world.url))) == 1


def test_a_vault_that_nobody_reaches_is_no_sign_that_the_original_is_gone(world, original):
    vault = Vault(world.url)
    copy = world.server(world.copy("a", "b"), vault)
    with pytest.raises(LeaseHeld):
        copy.acquire()
    names = vault.names

    def unreachable(folder):
        raise VaultUnavailable("no route")

    for _ in range(40):  # two minutes
        world.s += POLL_INTERVAL_S
        vault.names = unreachable
        with pytest.raises(VaultUnavailable):
            copy.acquire()
    vault.names = names
    assert world.wait(copy, LEASE_TIMEOUT_S - POLL_INTERVAL_S) is None


def test_a_server_that_slept_has_not_seen_that_nothing_happened(world, original):
    copy = world.server(world.copy("a", "b"))
    with pytest.raises(LeaseHeld):
        copy.acquire()
    world.s += 3600
    with pytest.raises(LeaseHeld):
        copy.acquire()


def test_a_version_that_gives_no_signs_is_seen_by_what_it_writes(world):
    """It marks the end of the log every ten seconds."""
    vault = Vault(world.url)
    vault.put("marks/0000000000000005-000000000001", b"")
    copy = world.server(world.folder("b"))
    for number in range(2, 12):
        assert world.wait(copy, 10) is None
        vault.put(f"marks/0000000000000005-{number:012x}", b"")
        vault.delete(f"marks/0000000000000005-{number - 1:012x}")
    assert world.error.is_seen
    assert world.wait(copy, 60) <= LEGACY_WRITER_TIMEOUT_S + 3 * POLL_INTERVAL_S


def test_two_that_decide_at_the_same_moment_are_told_apart_by_what_both_gave(world, original):
    """Each has seen the vault at rest, and puts its sign before it sees the other's. The pause after it shows both."""
    decided, settled = threading.Barrier(2, timeout=20), threading.Barrier(2, timeout=20)
    outcomes, pauses = {}, []

    def settle(seconds):
        pauses.append(seconds)
        settled.wait()

    def take_over(name, folder):
        clock = [0.0]
        fence = WriterLease(Vault(world.url), folder, lambda *sign: decided.wait(), lambda: clock[0], settle)
        try:
            while True:
                clock[0] += POLL_INTERVAL_S
                try:
                    outcomes[name] = fence.acquire()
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
    assert len(list_tokens(Vault(world.url))) == 1


def test_a_vault_whose_signs_were_deleted_is_taken_again_by_the_same_server(world, original):
    vault = Vault(world.url)
    for name, _ in vault.names("writers"):
        vault.delete(name)
    assert not world.server(world.directories / "a").acquire()
    assert len(list_tokens(vault)) == 1


def test_a_copy_that_saw_nobody_write_takes_over_soon(world, original):
    copy = world.server(world.copy("a", "b"))
    assert LEASE_TIMEOUT_S - RENEW_INTERVAL_S <= world.wait(copy, 300) <= LEASE_TIMEOUT_S + 3 * POLL_INTERVAL_S


def test_a_virtual_machine_whose_clock_stood_still_writes_nothing_once_another_one_took_over(world, original):
    copy = world.server(world.copy("a", "b"))
    assert world.wait(copy, 300) is not None
    original._seconds = lambda now=original._renewed_s: now  # it was paused all the while, and does not know
    with pytest.raises(LeaseHeld):
        original.check()
    copy.check()


@pytest.mark.parametrize("lag", [0, 1, 3])
def test_of_two_clones_that_run_in_step_one_stays(world, lag, monkeypatch):
    """A virtual machine was cloned while it ran: its disk with all inodes, and what the server had in its memory."""
    monkeypatch.setattr("rewinddb.backup.vaults.lease.data_dir_inode", lambda folder: 7)
    original = world.server(world.folder("a"))
    original.acquire()
    clone = copy.copy(original)
    clone._memory = LastToken(world.copy("a", "b"), Vault(world.url).label())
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
def test_a_clone_that_gives_the_same_sign_at_the_same_moment_goes_on_alone(world, monkeypatch, is_refused):
    """Some places refuse the second sign of that name. In others it takes the place of the first one."""
    monkeypatch.setattr("rewinddb.backup.vaults.lease.data_dir_inode", lambda folder: 7)
    original = world.server(world.folder("a"))
    original.acquire()
    clone = copy.copy(original)
    clone._memory = LastToken(world.copy("a", "b"), Vault(world.url).label())
    world.s += RENEW_INTERVAL_S
    if is_refused:
        original._on_token = lambda *sign: clone.check()
    else:
        original.check()
        [sign] = list_tokens(original._vault)
        original._vault.delete(sign.name)
        clone._put_sign(sign)
    with pytest.raises(LeaseHeld, match=r"^A clone of this server") as refused:
        original.check()
    assert refused.value.is_seen
    clone.check()
    for call in (original.check, original.renew):
        with pytest.raises(LeaseHeld, match="does not write into"):
            call()
    with pytest.raises(LeaseHeld):
        original.acquire()
    world.s += RENEW_INTERVAL_S
    clone.check()


SIGN = LeaseToken(26, "ab" * 8, 16)


@pytest.fixture
def small(tmp_path):
    return World(tmp_path, new_vault().url)


def test_signs_are_ordered_by_their_numbers_and_other_names_are_none(small):
    assert SIGN.name == "writers/0000001a-abababababababab-00000010" and parse_token(SIGN.name) == SIGN
    vault, signs = Vault(small.url), [LeaseToken(9, "f" * 16, 99), replace(SIGN, beat=15), SIGN]
    for name in (*(sign.name for sign in signs), "writers/notes", f"{SIGN.name}.old"):
        vault.put(name, b"")
    assert list_tokens(vault) == signs


@pytest.mark.parametrize(
    ("newest", "is_remembered", "is_told"),
    [
        (SIGN, True, True),
        (replace(SIGN, beat=16 + MAX_MISSED_RENEWALS), True, True),
        (replace(SIGN, beat=16 - MAX_MISSED_RENEWALS), True, True),
        (replace(SIGN, beat=17 + MAX_MISSED_RENEWALS), False, True),
        (replace(SIGN, beat=15 - MAX_MISSED_RENEWALS), False, True),
        (replace(SIGN, epoch=27), False, False),
        (replace(SIGN, writer="cd" * 8), False, False),
    ],
)
def test_whose_the_newest_sign_is(small, newest, is_remembered, is_told):
    """By what the data folder remembers, and by what the leader tells a job."""
    vault, folder, empty = Vault(small.url), small.folder("a"), small.folder("b")
    fence = small.server(folder)

    def may_write(*how):
        with suppress(LeaseHeld):
            check_lease(vault, *how)
            return True
        return False

    assert (
        may_write(empty)
        and may_write(empty, SIGN.name)
        and (fence.is_last_writer(), fence.other_writer()) == (False, "")
    )
    LastToken(folder, vault.label()).keep(SIGN)
    for sign, host in ((LeaseToken(1, "0" * 16, 0), "old"), (LeaseToken(2, "0" * 16, 0), "older"), (newest, "far")):
        vault.put(sign.name, json.dumps({"host": host, "data_dir": "/data"}).encode())
    assert (may_write(folder), may_write(empty, SIGN.name), may_write(empty)) == (is_remembered, is_told, False)
    assert fence.is_last_writer() == is_remembered
    other = "Another server, on far with the data folder /data,"
    assert fence.other_writer() == ("" if is_remembered else other)
    with pytest.raises(LeaseHeld, match=f"^{other}") as refused:
        check_lease(vault, empty)
    assert refused.value.is_seen


@pytest.mark.parametrize("text", ["", "{", "{}", "[]", '{"sign": 5}', '{"sign": "none", "folder": %d}'])
def test_what_cannot_be_read_is_no_memory_and_names_nobody(small, text):
    vault, folder = Vault(small.url), small.folder("a")
    memory = LastToken(folder, vault.label())
    memory.keep(SIGN)
    assert memory.knows(SIGN) and LastToken(folder, dict(reversed(vault.label().items()))).knows(SIGN)
    assert not LastToken(folder, {**vault.label(), "id": "of another vault"}).knows(SIGN)
    [file] = (folder / "writers").iterdir()
    file.write_text(text.replace("%d", str((folder / "lock").stat().st_ino)))
    vault.put(SIGN.name, text.encode())
    assert small.server(folder).other_writer() == "Another server"
    for _ in range(2):
        memory.forget()


def test_a_sign_is_given_when_it_is_time_and_takes_the_place_of_the_last_one(small):
    vault, fence = Vault(small.url), small.server(small.folder("a"))
    for call in (fence.check, fence.renew):
        with pytest.raises(LeaseHeld, match="does not write into") as refused:
            call()
        assert not refused.value.is_seen
    fence.acquire()
    [first] = list_tokens(vault)
    assert (first.epoch, first.beat, small.s) == (1, 0, 1000.0), "there was nobody to wait for"
    for seconds, beat in (
        (0, 0),
        (RENEW_INTERVAL_S - 1, 0),
        (2, 1),
        (RENEW_INTERVAL_S - 1, 1),
        (2, 2),
        (9 * RENEW_INTERVAL_S, 3),
    ):
        small.s += seconds
        fence.renew()
        assert list_tokens(vault) == [replace(first, beat=beat)]
    assert [name for _, name in small.told] == [replace(first, beat=beat).name for beat in range(4)]
    small.server(small.directories / "a").acquire()
    assert [(sign.epoch, sign.beat) for sign in list_tokens(vault)] == [(2, 0)]


@pytest.mark.parametrize("kind", ["before", "after"])
def test_a_sign_that_may_not_have_arrived_is_followed_by_the_next_one(small, kind):
    faults = []
    vault = make_faulty(Vault(small.url), lambda name: faults.pop() if faults and name == "write" else None)
    fence = small.server(small.folder("a"), vault)
    fence.acquire()
    small.s += RENEW_INTERVAL_S
    faults.append(kind)
    with pytest.raises(VaultUnavailable, match="fails to write"):
        fence.check()
    fence.check()
    assert [sign.beat for sign in list_tokens(vault)] == [2]


def test_who_sees_a_newer_sign_takes_away_its_own_and_gives_no_more(small):
    vault, fence = Vault(small.url), small.server(small.folder("a"))
    fence.acquire()
    vault.put(SIGN.name, b'{"host": "far", "data_dir": "/data"}')
    small.s += RENEW_INTERVAL_S
    with pytest.raises(LeaseHeld, match=r"on far .* has taken over") as refused:
        fence.renew()
    assert refused.value.is_seen and list_tokens(vault) == [SIGN]
    vault.delete(SIGN.name)
    with pytest.raises(LeaseHeld, match="does not write into"):
        fence.check()
    assert list_tokens(vault) == []


@pytest.mark.parametrize("folder", ["writers", "marks", "log"])
def test_each_change_in_a_vault_begins_the_wait_anew_and_makes_it_long_once(small, folder):
    vault, fence = Vault(small.url), small.server(small.folder("a"))
    vault.put(SIGN.name, b"")
    assert small.wait(fence, LEASE_TIMEOUT_S - POLL_INTERVAL_S) is None
    assert not small.error.is_seen and "was the last one to write" in str(small.error)
    vault.put(f"{folder}/new", b"")
    assert (
        small.wait(fence, 2 * CONTESTED_LEASE_TIMEOUT_S)
        == POLL_INTERVAL_S + CONTESTED_LEASE_TIMEOUT_S + VISIBILITY_DELAY_S
    )
    assert small.error.is_seen and "silent for 300 seconds" in small.error.message
    vault.put(replace(SIGN, epoch=99).name, b"")
    assert small.wait(fence, 2 * CONTESTED_LEASE_TIMEOUT_S) == POLL_INTERVAL_S + LEASE_TIMEOUT_S + VISIBILITY_DELAY_S
    assert [sign.epoch for sign in list_tokens(vault)] == [100]


def test_a_vault_without_signs_is_waited_for_and_says_why(small):
    Vault(small.url).put("log/old", b"")
    fence = small.server(small.folder("a"))
    assert small.wait(fence, LEGACY_WRITER_TIMEOUT_S) is None and "that version gave no signs" in str(small.error)
    small.s += POLL_INTERVAL_S
    assert fence.acquire()
