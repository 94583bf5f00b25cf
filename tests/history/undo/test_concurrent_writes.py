"""An undo sees every write that precedes its own in the log: applied, proposed, or still in the open batch."""

from contextlib import closing

from rewinddb.history.rules.undo_rules import HistoryBuilder, undo_row
from rewinddb.history.undo.concurrent_writes import ConcurrentWrites
from rewinddb.model.log.effect import PUT_ROW
from tests.commit_kit import commit
from tests.server.data.replica_fakes import Run, make_fake_replica

OLD, WRONG = b'{"a":1}', b'{"a":2}'


def test_unapplied_change_and_reversal_are_seen(tmp_path):
    log, _, replica = make_fake_replica()
    with closing(ConcurrentWrites(replica, log.applied_index, tmp_path / "later")) as later:
        Run(commit, replica, [(PUT_ROW, 1, b"k", b'{"a":3}')], "soft")
        later.catch_up({1: b""}, lambda: None)
        Run(commit, replica, [(PUT_ROW, 1, b"k", WRONG)], "hard")
        later.catch_up({1: b""}, lambda: None)
        assert log.applied_index == 0
        for key, expected in ((b"k", WRONG), (b"other", OLD)):
            builder = HistoryBuilder(OLD)
            builder.add(WRONG, 1, is_target=True)
            later.extend(1, key, builder.history)
            assert undo_row(builder.history).row == expected
