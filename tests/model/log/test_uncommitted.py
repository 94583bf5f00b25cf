"""The outcome of a query's entries."""

from rewinddb.model.errors import LeadershipLost
from rewinddb.model.log.uncommitted import UncommittedEntries


def test_response_waits_for_every_entry():
    entries, outcomes = UncommittedEntries(), []
    first, second = entries.add(), entries.add()
    entries.when_applied(outcomes.append)
    first(None)
    assert outcomes == []
    second(None)
    assert outcomes == [None]


def test_entry_of_a_later_term_does_not_hide_a_lost_one():
    entries, outcomes, lost = UncommittedEntries(), [], LeadershipLost("replaced")
    entries.add()(lost)
    entries.add()(None)
    entries.when_applied(outcomes.append)
    assert outcomes == [lost]
