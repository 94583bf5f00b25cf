"""One percentage for several phases."""

from rewinddb.model.phased_progress import PhasedProgress


def test_progress_follows_the_weights_and_never_goes_back():
    shown = []
    progress = PhasedProgress(lambda phase, done, total: shown.append(done / total), {"read": 1, "write": 3})
    for step in (("read", 0, 0), ("read", 1, 2), ("read", 1, 4), ("read", 9, 2), ("write", 1, 3), ("write", 3, 3)):
        progress(*step)
    assert shown == [0, 0.125, 0.125, 0.25, 0.5, 1]
