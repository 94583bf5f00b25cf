"""A history in a vault, for the tests that check one."""

import random

import pytest

from tests.backup.random_history import History


@pytest.fixture
def history(tmp_path):
    history = History(tmp_path / "server", random.Random(11))
    history.write(*history.create_database())
    for _ in range(4):
        history.write(*history.create_table())
    return history
