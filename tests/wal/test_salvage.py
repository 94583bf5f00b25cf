"""A damaged log loses only what flushed rows cover."""

import random
import shutil
import threading
from contextlib import closing

import pytest

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry, HardState
from rewinddb.wal.inspection import verify
from rewinddb.wal.salvage import plan_salvage

CONF, VOTE = ConfState(voters=(1, 2, 3)), HardState(4, 2, 30)
ENTRIES = [Entry(index, 1 + index // 10, data=b"entry %03d " % index * 9) for index in range(1, 31)]


@pytest.fixture(scope="module")
def intact(tmp_path_factory):
    """Three segments, which begin with the entries 1, 13 and 25."""
    with closing(LogStore(directory := tmp_path_factory.mktemp("log"), segment_bytes=16 << 10)) as store:
        store.bootstrap(CONF)
        for entry in ENTRIES:
            store.append([entry], HardState(entry.raft_term, 2, entry.index - 1), (synced := threading.Event()).set)
            synced.wait()
            if not entry.index % 12:
                store.roll()
        store.defer_commit(VOTE)
    return directory


@pytest.fixture
def log(intact, tmp_path):
    return shutil.copytree(intact, tmp_path / "log")


def salvages(log, flushed, is_membership=True):
    """Whether there is a plan. It must keep the vote, the membership and every entry that is not flushed."""
    before = {path.name: path.read_bytes() for path in log.glob("0*")}
    if (plan := plan_salvage(log, flushed, lambda payload: is_membership)) is None:
        return False
    plan.carry_out(log.parent)
    with closing(LogStore(log, flushed)) as store:
        assert store.initial_state() == (VOTE, CONF) and store.last_index() == 30
        assert store.term(flushed) == ENTRIES[flushed - 1].raft_term
        assert store.read_synced(flushed + 1, 31, 1 << 20) == ENTRIES[flushed:]
    assert all(data in [path.read_bytes() for path in log.parent.rglob(name)] for name, data in before.items())
    return True


def damage_entry(log, index):
    for path in log.glob("0*"):
        path.write_bytes(path.read_bytes().replace(b"entry %03d" % index, b"entry ???", 1))


@pytest.mark.parametrize(("index", "flushed"), [(1, 5), (5, 20), (12, 12), (15, 15), (15, 20), (27, 30)])
def test_damage_in_a_flushed_entry_is_discarded(log, index, flushed):
    damage_entry(log, index)
    assert salvages(log, flushed)


@pytest.mark.parametrize(("index", "flushed"), [(6, 5), (12, 11), (13, 12), (27, 20), (30, 29)])
def test_damage_in_any_other_entry_is_refused(log, index, flushed):
    damage_entry(log, index)
    assert not salvages(log, flushed)


def test_damage_that_may_hide_a_membership_is_refused(log):
    damage_entry(log, 27)
    assert not salvages(log, 30, is_membership=False)


@pytest.mark.parametrize("seed", range(50))
def test_no_plan_loses_anything(log, seed):
    rng = random.Random(seed)
    path = rng.choice(sorted(log.glob("0*")))
    data = bytearray(path.read_bytes())
    at, size = rng.randrange(len(data.rstrip(b"\0")) - 700), rng.choice([1, 50, 500])
    data[at : at + size] = bytes(byte ^ 0x55 for byte in data[at : at + size])
    path.write_bytes(data)
    assert salvages(log, rng.randint(1, 30)) == (not verify(log)["problems"])
