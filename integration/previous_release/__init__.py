"""Checks that what worked with the previous release works with this build.

A change that breaks users often adjusts the test that would have shown it. So `make previous-tests` takes the
integration tests and the kit of the last release from git, unchanged, and runs them against the installed `rewinddb`.

    selection.py            which of those tests do not apply, and which expect a wrong result
    refusals.py             what this build refuses that the release did not, each with the test of its healthy case
    test_healthy_cases.py   those tests

After a release, empty `EXPECTED_FAILURES` and `REFUSALS`. The tests of the healthy cases stay.
"""
