"""Parsing recovery targets, and finding drops in the log."""

import re
from copy import replace
from datetime import UTC, datetime, timedelta, timezone

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.backup.vaults.format.manifest import LOG_START, ImageManifest, SliceName
from rewinddb.backup.vaults.format.plan import IdleMark, LogGap, NoBaseImage, StopPoint
from rewinddb.backup.vaults.format.vault_contents import VaultContents
from rewinddb.backup.vaults.planning.recovery_target import (
    MAX_TIME_MS,
    DecodedEntry,
    DroppedTable,
    LogWalk,
    NeverDropped,
    RecoveryTarget,
    find_drops,
    last_drop,
    parse_recovery_target,
    parse_time_ms,
    plan_recovery,
    resolve_stop,
)
from rewinddb.backup.vaults.planning.replication_gaps import COPY_STATES
from rewinddb.model.errors import BadSetting, UnfitArchive
from rewinddb.model.log.effect import PUT_ROW, PUT_ROWS, Effect, Kind, encode
from rewinddb.model.log.origin import WritingQuery, catalog_mark
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.selection import TableName
from rewinddb.model.text.formatting import format_time
from tests.backup.plain_source import ComputedLog

NOON_MS = 1_772_366_400_000  # 2026-03-01T12:00:00Z


@pytest.mark.parametrize(
    "text",
    [
        "2026-03-01T12:00:00Z",
        "2026-03-01 12:00 Z",
        "2026-03-01T12:00:00.000+00:00",
        "2026-03-01 12:00 UTC",
        "2026-03-01 13:00 Europe/Berlin",
        "2026-03-01T07:00-05:00",
        "2026-03-01 07:00:00 America/New_York",
        "20260301T120000Z",
        "2026-03-01 12:00 gmt",
        "2026-03-01-12:00",
    ],
)
def test_time_formats(text: str) -> None:
    assert parse_time_ms(text) == NOON_MS


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("2026-03-01 12:00", "no time zone"),
        ("2026-03-01", "no time zone"),
        ("2026-03-29 02:30 Europe/Berlin", "skip"),
        ("2026-10-25 02:30 Europe/Berlin", "occurs twice"),
        ("2026-03-01T12:00Z Europe/Berlin", "two time zones"),
        ("2026-03-01 12:00 Europe/Atlantis", "no time zone 'Europe/Atlantis'"),
        ("2026-03-01 12:00 ../../etc/passwd", "is not a recovery target"),
        ("2026-02-30T12:00Z", "is not a recovery target"),
        ("yesterday", "is not a recovery target"),
        ("index:-1", "no log index"),
        ("index:", "no log index"),
        *((word, "is not a recovery target") for word in ("index", "image", "before-drop", "other:1")),
        ("2026-10-25 02:30 Europe/Berlin", r"02:30:00\+02:00 or 2026-10-25T02:30:00\+01:00"),
        ("2026-03-01 12:00 Europe", "no time zone 'Europe'"),
        ("1969-12-31T23:59:59.999Z", "before 1970"),
        ("-10", "is not a recovery target"),
        ("before-drop:rethinkdb.users", "special"),
        ("before-drop:a.b.c", "Invalid db or db.table name"),
        ("0001-01-01T00:00+14:00", "before 1970"),
        ("-99999999w", "before 1970"),
        ("-99999999999999999999h", "before 1970"),
        ("9999-12-31T23:59-14:00", "after 9999"),
        ("index:²", "no log index"),
    ],
)
def test_invalid_or_ambiguous_target_is_rejected(text: str, why: str) -> None:
    with pytest.raises(BadSetting, match=why) as refused:
        parse_recovery_target(text, NOON_MS)
    assert not refused.value.message.startswith(("Give ", "Say ", "Names ")), "that is the hint"


@pytest.mark.parametrize("text", ["2026-03-01", "20260301", "2026-03-01 12:00"])
def test_suggestions_for_a_time_without_a_zone_are_valid(text: str) -> None:
    with pytest.raises(BadSetting, match="has no time zone") as refused:
        parse_recovery_target(text, 0)
    proposed = re.fullmatch(r"Write (.+) for UTC, (.+), or (.+)\.", refused.value.hint)
    assert proposed is not None
    utc, east, berlin = (parse_recovery_target(words, 0).time_ms or 0 for words in proposed.groups())
    assert utc - 3_600_000 == east == berlin


def test_targets_other_than_times() -> None:
    assert parse_recovery_target(" latest ", 0) == RecoveryTarget("latest", newest=True)
    assert parse_recovery_target("index:17", 0).index == 17
    assert parse_recovery_target("image:full-1", 0).image == "full-1"
    assert parse_recovery_target("before-drop:shop.orders", 0).before_drop == TableName("shop", "orders")
    assert parse_recovery_target("-1h30m", NOON_MS).time_ms == NOON_MS - 90 * 60_000
    assert parse_recovery_target("now-2d", NOON_MS).time_ms == NOON_MS - 2 * 86_400_000


@given(
    st.datetimes(datetime(1970, 1, 2), datetime(9000, 1, 1)),
    st.integers(-14 * 60, 14 * 60).map(lambda minutes: timezone(timedelta(minutes=minutes))),
)
def test_iso_times_round_trip(time: datetime, zone: timezone) -> None:
    placed = time.replace(microsecond=time.microsecond // 1000 * 1000, tzinfo=zone)
    since = placed - datetime(1970, 1, 1, tzinfo=UTC)
    time_ms = since // timedelta(milliseconds=1)
    assert parse_time_ms(placed.isoformat()) == time_ms
    assert abs(parse_time_ms(format_time(time_ms)) - time_ms) <= 1


def database(name: str, uuid: str = "d1") -> Effect:
    return (int(Kind.CREATE_DATABASE), uuid, name)


def table(table_id: int, name: str) -> Effect:
    return (int(Kind.CREATE_TABLE), table_id, f"t{table_id}", "d1", name, "id", {})


def image(name: str, log_index: int, *catalog: Effect) -> ImageManifest:
    return ImageManifest(name, "c1", log_index, 1, log_index * 1000, 0, 0, "test", (), catalog, ())


def shelf_of(images: list[ImageManifest], log: dict[int, list[Effect]]) -> tuple[VaultContents, list[str]]:
    segments = tuple(SliceName(index, index, index * 1000, index * 1000) for index in sorted(log))
    return VaultContents(tuple(images), segments, (), (("images/torn/manifest", "torn"),)), []


def reader(log: dict[int, list[Effect]]):
    segments = [SliceName(index, index, index * 1000, index * 1000) for index in log]
    return ComputedLog(segments, lambda index: (index, 1, index * 1000, encode(log[index], index * 1000)))


def test_newest_drop_of_a_table_is_found() -> None:
    log: dict[int, list[Effect]] = {
        2: [table(1, "orders")],
        3: [(int(Kind.DROP_TABLE), 1)],
        4: [table(2, "orders"), table(3, "notes")],
        5: [(int(Kind.ALTER_TABLE), 3, {"name": "memos"})],
        6: [(int(Kind.DROP_TABLE), 2)],
        7: [table(4, "late")],
        8: [(int(Kind.DROP_TABLE), 3), (int(Kind.DROP_TABLE), 4), (int(Kind.DROP_DATABASE), "d1")],
    }
    contents, _ = shelf_of([image("a", 1, database("shop"))], log)
    read = reader(log)
    assert last_drop(contents, TableName("shop", "orders"), read).log_index == 6
    assert last_drop(contents, TableName("shop", "memos"), read).table_id == 3
    assert last_drop(contents, TableName("shop"), read).log_index == 8
    assert resolve_stop(contents, parse_recovery_target("before-drop:shop.orders", 0), read) == StopPoint(index=5)
    with pytest.raises(NeverDropped, match=r"has no drop of the table shop\.notes"):
        last_drop(contents, TableName("shop", "notes"), read)
    with pytest.raises(NeverDropped, match="has no drop of the database ship"):
        last_drop(contents, TableName("ship"), read)


def test_drop_is_chosen_by_log_index() -> None:
    log: dict[int, list[Effect]] = {2: [table(1, "t")], 3: [dropped(1)], 4: [table(2, "t")], 5: [dropped(2)]}
    contents, _ = shelf_of([image("a", 1, database("shop")), image("b", 4, database("shop"), table(2, "t"))], log)
    for words, index in (("shop.t", 4), ("shop.t@5", 4), ("shop.t@3", 2)):
        assert resolve_stop(contents, parse_recovery_target(f"before-drop:{words}", 0), reader(log)) == StopPoint(
            index=index
        )
    for words in ("shop.t@4", "shop.t@1", "shop.t@99", "shop.other@3"):
        with pytest.raises(NeverDropped):
            resolve_stop(contents, parse_recovery_target(f"before-drop:{words}", 0), reader(log))
    with pytest.raises(BadSetting):
        parse_recovery_target("before-drop:shop.t@last", 0)


@pytest.mark.parametrize(
    ("is_written", "is_one_query", "first"), [(False, False, 2), (True, False, 4), (True, True, 2)]
)
def test_database_emptied_before_its_drop_is_restored_with_its_tables(is_written, is_one_query, first) -> None:
    """A base backup lies between the drops of its tables."""
    query = WritingQuery("anna", "::1", "drop")
    log: dict[int, list[Effect]] = {2: [catalog_mark(query), dropped(1)]}
    if is_one_query:
        query.began(2, 0)
    log[3] = [(PUT_ROW, 2, b"k", b"{}")] if is_written else []
    log |= {4: [catalog_mark(query), dropped(2)], 5: [(int(Kind.DROP_DATABASE), "d1")]}
    log |= {6: [database("shop")], 7: [(int(Kind.DROP_DATABASE), "d1")]}
    images = [
        image("a", 1, database("shop"), table(1, "a"), table(2, "b")),
        image("b", 2, database("shop"), table(2, "b")),
    ]
    contents, _ = shelf_of(images, log)
    for at in (5, None):
        assert last_drop(contents, TableName("shop"), reader(log), at).log_index == first
    with pytest.raises(NeverDropped):
        last_drop(contents, TableName("shop"), reader(log), 7)


def test_drop_before_the_newest_image_is_found() -> None:
    log: dict[int, list[Effect]] = {
        2: [table(1, "orders")],
        3: [(int(Kind.DROP_TABLE), 1)],
        4: [table(2, "notes")],
        5: [],
    }
    images = [image("a", 1, database("shop")), image("b", 4, database("shop"), table(2, "notes"))]
    contents, _ = shelf_of(images, log)
    assert last_drop(contents, TableName("shop", "orders"), reader(log)).log_index == 3


def test_drop_after_a_gap_is_found_if_an_image_bridges_it() -> None:
    log: dict[int, list[Effect]] = {2: [table(1, "orders")], 3: [(int(Kind.DROP_TABLE), 1)], 9: []}
    contents, _ = shelf_of([image("a", 1, database("shop")), image("b", 8, database("shop"))], log)
    assert last_drop(contents, TableName("shop", "orders"), reader(log)).log_index == 3


def test_invalid_effects_are_rejected() -> None:
    for bad in ([(int(Kind.CREATE_TABLE), 9)], [(int(Kind.ALTER_TABLE), 1, 7)], [(int(Kind.RENAME_INDEX), [], 1, 2)]):
        log: dict[int, list[Effect]] = {2: [table(1, "orders")], 3: bad}  # type: ignore[dict-item]
        contents, _ = shelf_of([image("a", 1, database("shop"))], log)
        with pytest.raises(UnfitArchive, match="entry 3"):
            last_drop(contents, TableName("shop", "orders"), reader(log))


def test_image_is_found_by_name() -> None:
    contents, _ = shelf_of([image("a", 1), image("b", 8)], {})
    assert resolve_stop(contents, parse_recovery_target("image:b", 0), reader({})) == StopPoint(index=8)
    with pytest.raises(UnfitArchive, match=r"^There is no base backup 'c'"):
        resolve_stop(contents, parse_recovery_target("image:c", 0), reader({}))
    with pytest.raises(UnfitArchive, match=r"^torn$"):
        resolve_stop(contents, parse_recovery_target("image:torn", 0), reader({}))


def test_walk_records_replication_gaps() -> None:
    states = [{"in_step": False, "since_ms": 4000}, {"in_step": True, "since_ms": 6000, "lost_ms": 4000}]
    entries = [
        (at, 1, at * 1000, encode([(int(Kind.PUT_SYSTEM), COPY_STATES, "7", state)], at * 1000))
        for at, state in enumerate(states, 11)
    ]
    image = ImageManifest("i", "c", 10, 1, 10_000, 0, 0, "t", (), (), ())
    walk = LogWalk(image, entries)
    assert [step.log_index for step in walk] == [11, 12]
    [gap] = walk.replication_gaps.between(7, 0, 1 << 60)
    assert (gap.since_ms, gap.until_ms) == (4000, 6000)


@pytest.mark.parametrize(
    ("text", "moment", "lasting"),
    [
        ("now", RecoveryTarget("latest", newest=True), "latest"),
        ("newest", RecoveryTarget("latest", newest=True), "latest"),
        ("index:0", RecoveryTarget("index:0", index=0), "index:0"),
        ("-1w2s", RecoveryTarget("-1w2s", time_ms=NOON_MS - 604_802_000, is_relative=True), "2026-02-22T11:59:58.000Z"),
        ("1970-01-01Z", RecoveryTarget("1970-01-01Z", time_ms=0), "1970-01-01T00:00:00.000Z"),
        (
            "2026-03-01 12:00:00.250Z",
            RecoveryTarget("2026-03-01 12:00:00.250Z", time_ms=NOON_MS + 250),
            "2026-03-01T12:00:00.250Z",
        ),
    ],
)
def test_relative_target_has_an_absolute_form(text: str, moment: RecoveryTarget, lasting: str) -> None:
    assert parse_recovery_target(text, NOON_MS) == moment and moment.absolute_text == lasting
    assert parse_recovery_target("9999-12-31T23:59:59.999Z", 0).time_ms == MAX_TIME_MS


def dropped(table_id: int) -> Effect:
    return (int(Kind.DROP_TABLE), table_id)


def walk_along(start: ImageManifest, *log: list[Effect], **how: bool) -> LogWalk:
    """An entry without effects has no timestamp."""
    entries = [
        (at, at + 5, 1000 * at * bool(made), encode(made, at * 1000) if made else b"") for at, made in enumerate(log, 2)
    ]
    return LogWalk(start, entries, **how)


def test_walk_tracks_its_position_and_catalog_changes() -> None:
    row, packed = (PUT_ROW, 1, b"k", b"{}"), (PUT_ROWS, 1, pack_rows([b"k"], [b"{}"]))
    log = [[], [table(1, "orders"), row, dropped(9)], [], [packed]]
    walk = walk_along(image("a", 1, database("shop")), *log)
    assert (walk.log_index, walk.raft_term, walk.time_ms) == (1, 1, 1000)
    assert [(step, walk.log_index, walk.raft_term, walk.time_ms) for step in walk] == [
        (DecodedEntry(2, 7, 0, [], []), 2, 7, 1000),
        (DecodedEntry(3, 8, 3000, log[1], log[1][:1]), 3, 8, 3000),
        (DecodedEntry(4, 9, 0, [], []), 4, 9, 3000),
        (DecodedEntry(5, 10, 5000, [row], []), 5, 10, 5000),
    ]
    assert [step.effects for step in walk_along(image("a", 1), [packed], expand_rows=False)] == [[packed]]


def test_each_drop_is_reported_once_with_the_names_of_its_time() -> None:
    start = image("a", 1, database("shop"), table(1, "a"), table(2, "b"), table(3, "c"))
    log = [[dropped(1)], [dropped(1), (int(Kind.RENAME_DATABASE), "d1", "old")], [(int(Kind.DROP_DATABASE), "d1")], []]
    assert [drop for entry in find_drops(walk_along(start, *log)) for drop in entry.tables] == [
        DroppedTable(2, 1, "t1", TableName("shop", "a")),
        DroppedTable(4, 2, "t2", TableName("old", "b")),
        DroppedTable(4, 3, "t3", TableName("old", "c")),
    ]


def renamed(uuid: str, name: str) -> Effect:
    return (int(Kind.RENAME_DATABASE), uuid, name)


def table_in(uuid: str, table_id: int = 1) -> Effect:
    return (int(Kind.CREATE_TABLE), table_id, f"t{table_id}", uuid, f"t{table_id}", "id", {})


@pytest.mark.parametrize(
    ("log", "databases"),
    [
        ([renamed("today", "shop")], {"shop": ("today", [])}),
        ([database("first", "today")], {"first": ("today", [])}),
        ([database("shop", "old")], {"shop": ("old", [])}),
        ([table_in("today"), database("shop", "old")], {"shop": ("old", []), "today": ("today", [1])}),
        ([database("shop", "old"), table_in("today")], {"shop": ("old", []), "today": ("today", [1])}),
        ([database("shop", "old"), renamed("today", "b")], {"shop": ("old", []), "b": ("today", [])}),
        (
            [database("shop", "old"), table_in("today"), table_in("today", 2)],
            {"shop": ("old", []), "today": ("today", [1, 2])},
        ),
        (
            [database("shop", "old"), database("b", "today"), table_in("today")],
            {"shop": ("old", []), "b": ("today", [1])},
        ),
        ([database("a", "old"), renamed("old", "shop")], {"shop": ("old", [])}),
        (
            [database("shop", "old"), table_in("old"), (int(Kind.ALTER_TABLE), 1, {"database": "today"})],
            {"shop": ("old", []), "today": ("today", [1])},
        ),
        ([database("a", "today"), table_in("today"), database("b", "today")], {"a": ("today", [1])}),
        ([table_in("unknown"), renamed("unknown", "b")], {"shop": ("today", [])}),
    ],
)
def test_local_log_assumes_the_current_databases(log: list[Effect], databases: dict[str, object]) -> None:
    """The current database is `shop`. One whose earlier name is not in the log goes by its UUID."""
    walk = walk_along(image(LOG_START, 1, database("shop", "today")), log)
    list(walk)
    assert {
        name: (one.uuid, [found.table_id for found in one.tables.values()])
        for name, one in walk.catalog.databases.items()
    } == databases
    assert len(walk.catalog.databases_by_uuid) == len(databases)


@pytest.mark.parametrize(
    ("entries", "images", "mark", "name", "outcome"),
    [
        ((2, 3), {}, 3, "shop.a", NeverDropped),
        ((2, 3), {}, 4, "shop.a", LogGap),
        ((2, 3, 5), {}, 0, "shop.a", LogGap),
        ((2, 3, 5), {}, 0, "shop", LogGap),
        ((2, 3, 5), {}, 0, "shop.b", 3),
        ((2, 3, 5), {}, 0, "blog.a", NeverDropped),
        ((2, 3, 5), {4: "a"}, 0, "shop.a", NeverDropped),
        ((2, 3, 5), {4: "a"}, 0, "shop", 3),
        ((2, 3, 5), {4: ""}, 0, "shop.a", LogGap),
        ((2, 3, 4, 5), {4: ""}, 0, "shop.a", NeverDropped),
        ((2, 3, 4, 5), {4: "b"}, 0, "shop.b", 5),
        ((), {}, 0, "shop.a", NeverDropped),
    ],
)
def test_search_stops_at_a_gap_that_may_hide_the_drop(
    entries: tuple[int, ...], images: dict[int, str], mark: int, name: str, outcome: object
) -> None:
    """At first there are `a` and `b`; entries 3 and 5 drop a `b`. `images` are later base backups with their tables."""
    log: dict[int, list[Effect]] = {index: [dropped(2)] * (index % 2) for index in entries}
    tables = {"a": table(1, "a"), "b": table(2, "b")}
    first = image("first", 1, database("shop"), *tables.values())
    later = [image("later", at, database("shop"), *(tables[one] for one in has)) for at, has in images.items()]
    contents, _ = shelf_of([first, *later, replace(image("part", 5), selection=("blog",))], log)
    contents = replace(contents, marks=(IdleMark(mark, 0),) * bool(mark))
    if isinstance(outcome, int):
        assert last_drop(contents, TableName(*name.split(".")), reader(log)).log_index == outcome
    else:
        with pytest.raises(outcome, match="^The log lacks entries after 3" if outcome is LogGap else "has no drop of"):
            last_drop(contents, TableName(*name.split(".")), reader(log))


def test_name_that_was_never_dropped_gets_a_suggestion() -> None:
    log: dict[int, list[Effect]] = {2: [dropped(1)], 3: []}
    contents, _ = shelf_of([image("a", 1, database("shop"), table(1, "orders")), image("b", 2)], log)
    for name, hint in (("shop.order", "`shop.orders`"), ("shops", "`shop`"), ("nothing.alike", "Give a time")):
        with pytest.raises(NeverDropped) as refused:
            last_drop(contents, TableName(*name.split(".")), reader(log))
        assert hint in refused.value.hint


def test_named_image_is_used_with_its_own_selection() -> None:
    whole, part = image("whole", 2), replace(image("part", 2), selection=("shop",))
    contents, _ = shelf_of([whole, part], {3: []})
    contents = replace(contents, marks=(IdleMark(3, 9000),))

    def planned(moment: str, *requested: str) -> tuple[str, int]:
        plan = plan_recovery(contents, parse_recovery_target(moment, 9000), reader({3: []}), requested)
        return plan.image.image, plan.last_index

    assert planned("image:part") == planned("image:part", "shop.a") == ("part", 2)
    assert planned("latest") == planned("index:3") == planned("-1s") == ("whole", 3)
    with pytest.raises(NoBaseImage):
        planned("image:part", "blog")
