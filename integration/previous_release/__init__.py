"""Checks that what worked with the previous release works with this build.

A change that breaks users often adjusts the test that would have shown it. So `make test-all IN=previous` takes the
integration tests and the kit of the last release from git, and runs those that have changed since against this build.
An edit of the kit can also hide a break, so the weekly `make explore IN=previous` runs all of them.

    changes.py              which of those tests have changed
    selection.py            which of those tests do not apply, and which expect a wrong result
    refusals.py             what this build refuses that the release did not, each with the test of its healthy case
    test_healthy_cases.py   those tests

After a release, empty `EXPECTED_FAILURES` and `REFUSALS`. The tests of the healthy cases stay.
"""
