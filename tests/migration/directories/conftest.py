"""The recorded directories as fixtures."""

import pytest

from tests.migration.directories.kit import Recording


@pytest.fixture(scope="session")
def recorded(tmp_path_factory):
    """Returns a recording by its kind. They are shared, so a test must revert what it changes."""
    recordings = {}

    def recorded(kind):
        if kind not in recordings:
            recordings[kind] = Recording(kind, tmp_path_factory.mktemp(kind))
        return recordings[kind]

    return recorded


@pytest.fixture
def clean(recorded):
    return recorded("clean")
