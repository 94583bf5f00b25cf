"""A printed time means the same instant wherever it is pasted."""

import json
import re
import time
import zoneinfo
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.cli.local_times import translate_time
from rewinddb.cli.output import Output, format_table
from rewinddb.cli.time_text import localize_times
from rewinddb.cli.version_listing import format_history
from rewinddb.model.text.formatting import format_time

ZONES = st.sampled_from(sorted(zoneinfo.available_timezones()))
NOON = "2027-01-04T12:00:00.123Z"


@contextmanager
def zone(name):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", name)
        time.tzset()
        try:
            yield
        finally:
            patch.undo()
            time.tzset()


@pytest.mark.sampled
@given(time_ms=st.integers(10**12, 4 * 10**12), printing=ZONES, pasting=ZONES)
@example(time_ms=1_761_438_600_000, printing="Europe/Berlin", pasting="Europe/Berlin")  # a repeated hour
@example(time_ms=1_761_442_200_000, printing="Europe/Berlin", pasting="Asia/Kathmandu")
def test_printed_time_is_the_same_instant_in_another_zone(time_ms, printing, pasting):
    text = format_time(time_ms)
    version = {"time": text, "change": "deleted", "row": None, "table": "d.t", "user": "", "query": "", "gap": False}
    history = {
        "table": "d.t",
        "known_since_log_index": 1,
        "known_since": text,
        "versions": [{**version, "table_id": "t", "log_index": 2}],
    }
    with zone(printing):
        lines = [*format_history(history, None, 80), localize_times(f"as of ({text}), or {text}.")]
        offset = datetime.fromtimestamp(time_ms // 1000, UTC).astimezone().utcoffset()
    words = re.findall(r"\d{4}-[^\s,)]*[\dZ]", "\n".join(lines))
    assert len(words) == 4
    with zone(pasting):
        for word in words:
            assert datetime.fromisoformat(word).utcoffset() == offset
            assert translate_time(word, datetime.now(UTC)) is None
            assert parse_recovery_target(word, 0).time_ms == time_ms


def test_messages_and_results_are_local_and_json_is_in_utc(capsys):
    with zone("America/New_York"):
        for as_json in (False, True):
            output = Output({"quiet": False, "as_json": as_json})
            output.warn(f"since {NOON}")
            with pytest.raises(SystemExit):
                output.done([f"at {NOON}"], {"time": NOON, "warnings": output.warnings})
        header, line = format_table(("TIME", "WHO"), [(NOON, "ann")])
    printed = capsys.readouterr()
    text, document = printed.out.splitlines()
    assert text == "at 2027-01-04T07:00:00.123-05:00" and NOON not in printed.err
    assert json.loads(document) == {"time": NOON, "warnings": [f"since {NOON}"]}
    assert header.index("WHO") == line.index("ann") == len("2027-01-04T07:00:00.123-05:00  ")


@pytest.mark.parametrize(
    "text", [f'key "a {NOON}"', f'"a {NOON} ...', f"--key {NOON}", f"/a/{NOON}", "2027-13-04T12:00:00Z"]
)
def test_data_that_looks_like_a_time_is_unchanged(text):
    with zone("Asia/Tokyo"):
        assert localize_times(text) == text


def test_utc_is_printed_as_the_server_writes_it():
    with zone("UTC"):
        assert localize_times(NOON) == NOON
