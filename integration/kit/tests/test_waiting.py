"""A wait that times out says what it last saw."""

import pytest

from integration.kit.waiting import WaitTimeout, wait_until


def test_timeout_shows_the_results_of_the_calls_in_a_comparison():
    def vault():
        return {"state": "refused"}

    with pytest.raises(
        WaitTimeout, match=r"for the vault. Last seen: False\n  vault\(\) returned {'state': 'refused'}"
    ):
        wait_until(lambda: vault()["state"] == "ok", "the vault", 0)


def test_only_tolerated_errors_prolong_the_wait(tmp_path):
    with pytest.raises(WaitTimeout, match="FileNotFoundError"):
        wait_until((tmp_path / "missing").read_text, deadline_s=0.1)
    with pytest.raises(KeyError):
        wait_until(lambda: {}["mistyped"])


def test_first_true_value_is_returned():
    assert wait_until(iter([None, [], 7, 8]).__next__) == 7
