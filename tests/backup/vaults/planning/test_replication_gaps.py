"""Reconstructing replication gaps from the log, however late they were recorded."""

import random

import pytest
from msgspec import to_builtins

from rewinddb.backup.recovery.checks.drill import drill
from rewinddb.backup.recovery.restore.gap_report import format_gap
from rewinddb.backup.vaults.format.access import access_for_url
from rewinddb.backup.vaults.planning.replication_gaps import (
    COPY_STATES,
    HEARTBEAT_KEY,
    ReplicationGap,
    ReplicationGaps,
    extend_gaps,
    format_gap_lines,
    gaps_field,
)
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import PUT_ROW, Kind
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import diff_targets, find_versions, read_catalog, read_tables
from tests.backup.random_history import CLUSTER, History
from tests.backup.vault_kit import OfflineVault


def put(key, **document):
    return (int(Kind.PUT_SYSTEM), COPY_STATES, key, document)


def gaps_of(*entries, catalog=()):
    made = Catalog()
    for effect in catalog:
        made.apply(effect)
    gaps = ReplicationGaps(made)
    for time_ms, effect in entries:
        gaps.note(time_ms, [effect])
    return gaps


FIRST_COPY = (10, put("7", in_step=False, since_ms=0))
IN_SYNC = (1001, put("7", in_step=True, since_ms=1000, lost_ms=0))


@pytest.mark.parametrize(
    ("time_ms", "expected"),
    [
        (500, [ReplicationGap(0, 1000)]),
        (1000, []),
        (4999, []),
        (5000, [ReplicationGap(5000, 9000)]),  # the dead connection was recorded at 8000
        (8999, [ReplicationGap(5000, 9000)]),
        (9000, []),
    ],
)
def test_gap_has_the_recorded_times_not_those_of_the_entries(time_ms, expected):
    lost = (8000, put("7", in_step=False, since_ms=5000))
    back = (9001, put("7", in_step=True, since_ms=9000, lost_ms=5000))
    gaps = gaps_of(FIRST_COPY, IN_SYNC, lost, back, (9100, put(HEARTBEAT_KEY, seen_ms=9100)))
    assert gaps.between(7, time_ms, time_ms) == expected
    assert gaps.between(8, time_ms, time_ms) == []


def test_gap_recorded_after_its_end_counts():
    gaps = gaps_of(FIRST_COPY, IN_SYNC, (4000, put("7", in_step=True, since_ms=3500, lost_ms=3000)))
    assert gaps.between(7, 2000, 9999) == [ReplicationGap(3000, 3500)]


def test_gap_ends_when_replication_stops():
    gaps = gaps_of(FIRST_COPY, (600, (int(Kind.DELETE_SYSTEM), COPY_STATES, "7")))
    assert gaps.between(7, 0, 9999) == [ReplicationGap(0, 600)]


def test_image_knows_the_current_and_the_last_gap():
    state = put("7", in_step=True, since_ms=1000, lost_ms=400), put("8", in_step=False, since_ms=900)
    gaps = gaps_of(catalog=state)
    assert gaps.between(7, 0, 9999) == [ReplicationGap(400, 1000)]
    assert gaps.between(8, 0, 9999) == [ReplicationGap(900)]


def test_parts_of_the_log_are_joined():
    known = []
    for later in (
        [ReplicationGap(0, 10), ReplicationGap(20)],
        [ReplicationGap(20, 30)],
        [ReplicationGap(20, 30), ReplicationGap(40)],
        [ReplicationGap(50, 60)],
        [],
    ):
        extend_gaps(known, later)
    assert known == [ReplicationGap(0, 10), ReplicationGap(20, 30), ReplicationGap(40, 60)]


def test_gap_lines_describe_what_is_missing():
    gaps = [
        {"table": "a.b", **format_gap(gap)}
        for gap in (ReplicationGap(0, 1000), ReplicationGap(1000, 2000), ReplicationGap(1000))
    ]
    gaps.append({"table": "a.c", **format_gap(ReplicationGap(0))})
    first, over, lasting, copying = format_gap_lines({"not_in_step": gaps})
    assert "not complete until 1970-01-01T00:00:01.000Z" in first
    assert "not complete: rows" in copying
    assert "from 1970-01-01T00:00:01.000Z to 1970-01-01T00:00:02.000Z" in over
    assert "from 1970-01-01T00:00:01.000Z on" in lasting


def test_many_gaps_are_summarized_in_one_line():
    gaps = [{"table": "shop.a", "since": None, "until": "00:00"}]
    gaps += [{"table": "shop.a", "since": f"0{n}:00", "until": f"0{n}:01"} for n in range(1, 5)]
    gaps += [
        {"table": "shop.a", "since": "05:00", "until": None},
        {"table": "shop.b", "since": "06:00", "until": "06:01"},
    ]
    first, many, lasting, other = format_gap_lines({"not_in_step": gaps})
    assert "was not complete until 00:00" in first
    assert "4 times from 01:00 to 04:01" in many
    assert "from 05:00 on" in lasting
    assert "shop.b was out of sync with its source from 06:00 to 06:01" in other


def test_results_report_the_gaps_that_affect_them(tmp_path):
    """For restores, surveys, diffs and version listings."""
    vault, history = OfflineVault(f"file://{tmp_path}/vault"), History(tmp_path, random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.write((int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    history.image(vault)
    in_sync, lost = put("1", in_step=True, since_ms=3000, lost_ms=2000), put("1", in_step=False, since_ms=5000)
    back = put("1", in_step=True, since_ms=8000, lost_ms=5000)
    for number, effect in enumerate((in_sync, lost, None, None, back, None, None)):
        row = b'{"id":7,"v":%d}' % number
        history.write(effect or (PUT_ROW, 1, primary_key_bytes(7), row))
    history.ship(vault)
    history.close()
    job = {
        "vault": access_for_url(f"file://{tmp_path}/vault").as_plain(),
        "now_ms": 20_000,
        "names": [],
        "dry_run": True,
    }
    gap = {"since": "1970-01-01T00:00:05.000Z", "until": "1970-01-01T00:00:08.000Z"}
    first = {"since": "1970-01-01T00:00:02.000Z", "until": "1970-01-01T00:00:03.000Z"}

    def reported_gaps(found):
        return [{name: item[name] for name in ("since", "until")} for item in found.get("not_in_step", ())]

    for index, expected in ((6, [gap]), (9, [])):
        at = {**job, "to": f"index:{index}"}
        assert reported_gaps(read_tables(at)) == expected
        marks = [effect[2] for effect in read_catalog(at)["effects"] if effect[0] == Kind.ALTER_TABLE]
        assert [mark["not_in_step"] for mark in marks] == expected
    for first_index, expected in ((4, [gap]), (6, [gap]), (8, [])):
        assert reported_gaps(diff_targets({**job, "from": f"index:{first_index}", "to": "index:9"})) == expected
    assert reported_gaps(find_versions({**job, "table": "shop.orders", "key": 7})) == [first, gap]


def test_drill_reports_gaps(tmp_path):
    vault, history = OfflineVault(f"file://{tmp_path}/vault"), History(tmp_path / "server", random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    for table_id, name in ((1, "orders"), (2, "notes")):
        history.write((int(Kind.CREATE_TABLE), table_id, f"t{table_id}", "d", name, "id", {}))
    history.write(put("1", in_step=False, since_ms=2000))
    history.image(vault)
    history.write((PUT_ROW, 2, primary_key_bytes(7), b'{"id":7}'))
    history.ship(vault)
    history.close()
    vault.claim(CLUSTER, 0)
    found = to_builtins(drill(vault, tmp_path / "scratch", lambda *_: None))
    assert found["not_in_step"] == [{"table": "shop.orders", "since": "1970-01-01T00:00:02.000Z", "until": None}]


def deleted(key, collection=COPY_STATES):
    return (int(Kind.DELETE_SYSTEM), collection, key)


@pytest.mark.parametrize(
    ("effects", "expected"),
    [
        ([IN_SYNC[1], IN_SYNC[1]], [ReplicationGap(0, 1000)]),
        ([put("7", in_step=False, since_ms=500), IN_SYNC[1]], [ReplicationGap(0, 1000)]),
        ([IN_SYNC[1], deleted("7")], [ReplicationGap(0, 1000)]),
        ([deleted("8"), deleted(HEARTBEAT_KEY), deleted("7", "users")], [ReplicationGap(0)]),
        ([(int(Kind.PUT_SYSTEM), "users", "7", {}), (int(Kind.DROP_DATABASE), COPY_STATES)], [ReplicationGap(0)]),
        (
            [IN_SYNC[1], put("7", in_step=False, since_ms=1500), deleted("7")],
            [ReplicationGap(0, 1000), ReplicationGap(1500, 2000)],
        ),
        (
            [IN_SYNC[1], *[put("7", in_step=True, since_ms=1800, lost_ms=1500)] * 2],
            [ReplicationGap(0, 1000), ReplicationGap(1500, 1800)],
        ),
    ],
)
def test_repeated_or_unrelated_documents_change_no_gap(effects, expected):
    gaps = gaps_of(FIRST_COPY)
    gaps.note(2000, effects)
    assert gaps.between(7, 0, 9999) == expected and list(gaps.tables) == [7]


def test_gap_after_a_finished_one_is_separate():
    known = [ReplicationGap(0, 10)]
    extend_gaps(known, [ReplicationGap(20, 30), ReplicationGap(40)])
    extend_gaps(known, [])
    assert known == [ReplicationGap(0, 10), ReplicationGap(20, 30), ReplicationGap(40)]


def test_few_gaps_are_listed_individually():
    gaps = [
        {"table": "a.b", "since": since, "until": until}
        for since, until in ((None, "1"), (None, "2"), "34", "56", "78")
    ]
    assert gaps_field(gaps) == {"not_in_step": gaps} and gaps_field([]) == {} and format_gap_lines({}) == []
    first, *others = format_gap_lines(gaps_field(gaps))
    assert "not complete until 2:" in first
    assert [line.split("source ")[1].split(":")[0] for line in others] == ["from 3 to 4", "from 5 to 6", "from 7 to 8"]
