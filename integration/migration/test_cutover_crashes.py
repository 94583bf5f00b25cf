"""After `kill -9` of any process at any step of a cutover or rollback, one side owns the data and no write is lost."""

import pytest

from integration.migration.cutover_crashes import BACK, OVER, VICTIMS, kill_at_each, make_tables

QUICK = (
    "the last changes arrive",
    "the last changes are written back",
)  # in a short run, for victims other than the server
ROUNDS = 20  # a run with this many rounds is a long one


@pytest.mark.parametrize("victim", VICTIMS)
def test_exactly_one_owner_after_kill(source, tmp_path, victim, request):
    is_quick = victim != "server" and request.config.getoption("--rounds") < ROUNDS
    with source.connect() as there:
        make_tables(there)
    kill_at_each(QUICK if is_quick else (*OVER, *BACK), victim, source, tmp_path)
