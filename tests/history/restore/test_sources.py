"""Restores and history queries when vaults are paused, damaged or incomplete."""

import json

import pytest
from rethinkdb import r

from rewinddb.backup.recovery.reading.target_scan import OLDER_TABLES_UNKNOWN
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment
from rewinddb.backup.vaults.format.vault_contents import list_segments
from rewinddb.consensus.messages import EntryKind
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.clock_steps import CLOCK_STEPS, ClockStep, step_effects
from rewinddb.model.log.effect import PUT_ROW, encode
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.service.fake_server import SYSTEM
from tests.backup.vault_kit import OfflineVault


def fill(world, *vaults):
    """Puts ten rows into a base backup in each vault, and one more into the log after it."""
    world.ask(r.table_create("t"))
    world.ask(r.table("t").insert([{"id": at} for at in range(10)]))
    for name in vaults:
        world.add_vault(name)
    assert world.do("backups")["state"] == "successful"
    world.ask(r.table("t").insert({"id": 10}))
    for name in vaults:
        world.shipped(name)


def pause(world, name="main"):
    world.ask(SYSTEM.table("vaults").filter({"name": name}).update({"pause": True}))
    world.until(lambda: world.vault(name)["state"] == "paused")


def restored(world, **request):
    """Returns the restored IDs, or the error."""
    row = world.do("restores", **{"to": "latest", "table": "test.t", "as": {"test.t": "test.then"}, **request})
    if isinstance(row, str):
        return row
    assert not list((world.folder.path / "backup").iterdir()), "no chunk files are left"
    found = [row["id"] for row in world.rows("then")]
    world.ask(r.table_drop("then"))
    return found


def release_log(world):
    """Releases the whole local log, as after many writes."""
    store = world.log.store
    store.roll()
    world.ask(r.table("t").insert({"id": 11}))
    store.release_before(store.last_index())
    assert store.first_index() > 1
    world.until(lambda: len(list(world.folder.log.glob("0*.wal"))) == len(store.segments) == 1)


def damage(world, vault, pattern):
    """Changes a byte in the middle of each file."""
    paths = [path for path in (world.path / vault).glob(pattern) if path.is_file() and path.name != "manifest"]
    assert paths
    for path in paths:
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.chmod(0o600)
        path.write_bytes(content)


def newest_image(world):
    return max((world.path / "main" / "images").iterdir(), key=lambda path: int(path.name.split("-")[1]))


@pytest.mark.slow
@pytest.mark.parametrize("vault", [None, "main", "url"])
def test_local_log_supplements_paused_vault(world, vault):
    fill(world, "main")
    pause(world)
    world.ask(r.table("t").delete())
    world.ask(r.table("t").insert({"id": 77}))
    chosen = {} if vault is None else {"vault": world.url("main") if vault == "url" else vault}
    assert restored(world, **chosen) == [77]
    assert world.ask(r.table("t").count(), user="admin") == 1
    world.ask(r.table_drop("t"))
    assert restored(world, to="before-drop:test.t", **chosen) == [77]


@pytest.mark.slow
def test_restore_across_gap_is_rejected(world):
    fill(world, "main")
    pause(world)
    for at in range(3):
        world.ask(r.table("t").insert({"id": 20 + at}))
    release_log(world)
    said = restored(world)
    assert "lacks the log entries" in said and "--to index:" in said
    last = int(said.rpartition("--to index:")[2].split("`")[0])
    assert restored(world, to=f"index:{last}") == list(range(11))


@pytest.mark.slow
def test_damaged_segment_is_read_locally(world):
    fill(world, "main")
    damage(world, "main", "log/*")
    assert restored(world, vault="main") == list(range(11))


@pytest.mark.slow
def test_older_image_replaces_damaged_one(world):
    fill(world, "main")
    assert world.do("backups")["state"] == "successful"
    world.ask(r.table("t").insert({"id": 11}))
    world.shipped()
    newest = newest_image(world)
    damage(world, "main", f"images/{newest.name}/*/*")
    row = world.do("restores", to="latest", table="test.t", vault="main", **{"as": {"test.t": "test.then"}})
    assert [row["id"] for row in world.rows("then")] == list(range(12))
    assert newest.name in row["warnings"][0]


@pytest.mark.slow
@pytest.mark.parametrize("pattern", ["images/*/*/*", "vault.json", "images/*/manifest"])
def test_second_vault_replaces_damaged_one(world, pattern):
    fill(world, "main", "second")
    release_log(world)
    for name in ("main", "second"):
        world.shipped(name)
    if pattern == "images/*/*/*":
        damage(world, "main", pattern)
    else:
        for path in (world.path / "main").glob(pattern):
            path.chmod(0o600)
            path.write_bytes(b"damaged")
    assert restored(world) == list(range(12))


@pytest.mark.slow
@pytest.mark.parametrize("pattern", ["images/*/*/*", "images/*/manifest"])
def test_all_images_damaged_is_reported(world, pattern):
    """The error recommends no other backup."""
    fill(world, "main")
    assert world.do("backups")["state"] == "successful"
    release_log(world)
    world.shipped()
    for path in (world.path / "main").glob(pattern):
        path.chmod(0o600)
        path.write_bytes(b"damaged" * 20)
    with pytest.raises(ReqlOpFailedError, match=r"(?i)damaged") as history:
        world.ask(SYSTEM.table("history").get(["test", "t", 5]))
    with pytest.raises(ReqlOpFailedError, match=r"(?i)damaged") as differences:
        world.ask(SYSTEM.table("differences").get(["index:9", "latest"]))
    for said in (restored(world), history.value.message, differences.value.message):
        assert "damaged" in said.lower() and "--image" not in said and "rewinddb backup`" not in said


@pytest.mark.slow
@pytest.mark.parametrize("is_newest", [False, True])
def test_history_and_diff_skip_damaged_image(world, is_newest):
    fill(world, "main")
    first = newest_image(world)
    assert world.do("backups", full=True)["state"] == "successful"
    then = world.log.applied_index
    world.ask(r.table("t").get(5).update({"n": 1}))
    world.shipped()
    release_log(world)
    world.shipped()
    damage(world, "main", f"images/{(newest_image(world) if is_newest else first).name}/*/*")
    versions = world.ask(SYSTEM.table("history").get(["test", "t", 5]))["versions"]
    assert [(version["change"], version["row"]) for version in versions] == [
        ("stood", {"id": 5}),
        ("changed", {"id": 5, "n": 1}),
    ]
    [table] = world.ask(SYSTEM.table("differences").get([f"index:{then}", f"index:{then + 1}"]))["tables"]
    assert (table["inserted"], table["changed"], table["deleted"]) == (0, 1, 0)


@pytest.mark.slow
def test_truncated_log_does_not_mask_damaged_vault(world):
    """That it knows no older tables must not be reported as there being none."""
    fill(world, "main")
    release_log(world)
    world.shipped()
    damage(world, "main", "images/*/*/*")
    with pytest.raises(ReqlOpFailedError, match="is damaged"):
        world.ask(SYSTEM.table("history").get(["test", "t", 5]))


@pytest.mark.slow
def test_gap_before_truncated_log_is_not_a_deletion(world):
    """Entries are missing between the vault and the local log, which does not know older tables."""
    fill(world, "main")
    pause(world)
    world.ask(r.table("t").get(5).update({"n": 1}))
    release_log(world)
    world.ask(r.table("t").get(5).update({"n": 2}))

    def versions_of(key):
        versions = world.ask(SYSTEM.table("history").get(["test", "t", key]))["versions"]
        return [(version["change"], version["row"], version["gap"]) for version in versions]

    assert versions_of(4) == [("stood", {"id": 4}, False)]
    assert versions_of(5) == [("stood", {"id": 5}, False), ("changed", {"id": 5, "n": 2}, True)]
    world.ask(r.table("t").get(5).delete())
    assert versions_of(5)[2:] == [("deleted", None, False)]


@pytest.mark.slow
def test_history_uses_local_log_between_images(world):
    """Entries were lost while the vault was paused, and it has none of the later ones."""
    fill(world, "main")
    pause(world)
    release_log(world)
    for value in (1, 2):
        world.ask(r.table("t").get(5).update({"n": value}))
    world.ask(SYSTEM.table("vaults").update({"pause": False}))
    world.until(lambda: world.vault()["state"].startswith("broken"))
    assert world.do("backups")["state"] == "successful"
    versions = world.ask(SYSTEM.table("history").get(["test", "t", 5]))["versions"]
    assert [(version["change"], version["row"], version["gap"]) for version in versions] == [
        ("stood", {"id": 5}, False),
        ("changed", {"id": 5, "n": 1}, True),
        ("changed", {"id": 5, "n": 2}, False),
    ]


@pytest.mark.slow
def test_history_follows_renames_and_drops_across_gap(world):
    """Neither a rename nor a dropped table is reported as a deletion."""
    fill(world, "main")
    for name in ("renamed", "dropped"):
        world.ask(r.table_create(name))
        world.ask(r.table(name).insert({"id": 1}))
    world.shipped()
    pause(world)
    world.ask(r.table("renamed").config().update({"name": "other"}))
    world.ask(r.table_drop("dropped"))
    world.ask(r.table("t").get(6).update({"n": 1}))
    release_log(world)
    world.ask(r.table("t").get(5).update({"n": 1}))
    world.ask(SYSTEM.table("vaults").update({"pause": False}))
    world.until(lambda: world.vault()["state"].startswith("broken"))
    assert world.do("backups")["state"] == "successful"
    world.ask(r.table("other").get(1).update({"n": 1}))

    def versions_of(table, key):
        versions = world.ask(SYSTEM.table("history").get(["test", table, key]))["versions"]
        return [(version["change"], version["table"], version["row"], version["gap"]) for version in versions]

    assert versions_of("renamed", 1) == [
        ("created", "test.renamed", {"id": 1}, False),
        ("changed", "test.other", {"id": 1, "n": 1}, False),
    ]
    assert versions_of("dropped", 1) == [
        ("created", "test.dropped", {"id": 1}, False),
        ("table dropped", "test.dropped", None, True),
    ]
    assert versions_of("t", 5) == [
        ("stood", "test.t", {"id": 5}, False),
        ("changed", "test.t", {"id": 5, "n": 1}, True),
    ]
    assert versions_of("t", 6) == [("stood", "test.t", {"id": 6}, False), ("stood", "test.t", {"id": 6, "n": 1}, True)]


@pytest.mark.slow
@pytest.mark.parametrize("has_new_image", [False, True])
def test_drop_before_gap_is_not_assumed_to_be_last(world, has_new_image):
    fill(world, "main")
    world.ask(r.table_drop("t"))
    world.ask(r.table_create("t"))
    world.ask(r.table("t").insert({"id": 77}))
    world.shipped()
    last = world.log.applied_index
    pause(world)
    world.ask(r.table_drop("t"))
    store = world.log.store
    store.roll()
    world.ask(r.table_create("other"))
    store.release_before(store.last_index())
    if has_new_image:
        world.ask(SYSTEM.table("vaults").update({"pause": False}))
        world.until(lambda: world.vault()["state"].startswith("broken"))
        assert world.do("backups")["state"] == "successful"
    said = restored(world, to="before-drop:test.t")
    assert "may have been dropped" in said and f"`--to index:{last}`" in said
    assert restored(world, to=f"index:{last}") == [77]


def test_time_before_local_log_is_unknown(world):
    """Without a vault, nothing is known about times before the first entry."""
    world.data._now_ms = lambda: world.now_ms
    world.ask(r.table_create("t"))
    early = format_time(world.now_ms)
    world.pass_time(60)
    world.ask(r.table("t").insert({"id": 1}))
    world.pass_time(60)
    begin = format_time(world.now_ms)
    release_log(world)
    with pytest.raises(ReqlOpFailedError, match="after the recovery target"):
        world.ask(SYSTEM.table("differences").get([early, "latest"]))
    assert world.ask(SYSTEM.table("writes").get([early, "latest"]))["since"] == begin
    assert "older tables" in restored(world, to=early)


def test_diff_counts_older_renamed_and_dropped_tables(world):
    """The local log does not have their names, and there is no vault."""
    for name in ("t", "renamed", "dropped", "same"):
        world.ask(r.table_create(name))
    release_log(world)
    then = world.log.applied_index
    world.ask(r.table("renamed").config().update({"name": "other"}))
    world.ask(r.table_drop("dropped"))
    found = world.ask(SYSTEM.table("differences").get([f"index:{then}", "latest"]))
    assert (found["tables"], found["older_tables"]) == ([], 2)
    with pytest.raises(ReqlOpFailedError, match=OLDER_TABLES_UNKNOWN):
        world.ask(SYSTEM.table("differences").get([f"index:{then}", "latest", ["test.same"]]))


@pytest.mark.slow
def test_activity_reports_gap_before_local_log(world):
    world.data._now_ms = lambda: world.now_ms
    fill(world, "main")
    pause(world)
    last = format_time(world.now_ms)
    world.pass_time(60)
    begin = format_time(world.now_ms)
    release_log(world)
    [gap] = world.ask(SYSTEM.table("activity").get([last, "latest"]))["gaps"]
    assert gap[0] <= last < gap[1] == begin


@pytest.mark.slow
def test_writes_reports_start_of_complete_history(world):
    world.data._now_ms = lambda: world.now_ms
    fill(world, "main")
    since = format_time(world.now_ms)
    pause(world)
    world.ask(r.table("t").get(1).update({"n": 1}))
    world.pass_time(60)
    begin = format_time(world.now_ms)
    release_log(world)
    world.ask(r.table("t").get(2).update({"n": 1}))
    assert world.ask(SYSTEM.table("writes").get([since, "latest"]))["since"] == begin


@pytest.mark.slow
def test_undo_by_user_needs_complete_history(world):
    world.data._now_ms = lambda: world.now_ms
    fill(world, "main")
    since = format_time(world.now_ms)
    pause(world)
    world.ask(r.table("t").get(1).update({"n": 1}))
    world.pass_time(60)
    begin = format_time(world.now_ms)
    release_log(world)
    assert f"before {begin}" in world.do("undos", user="admin", since=since)


@pytest.mark.slow
def test_history_prefers_oldest_vault(world):
    """A newer vault has more of the recent log, but nothing from before it was added."""
    fill(world, "main")
    world.ask(r.table_create("old"))
    world.ask(r.table("old").insert({"id": 1}))
    world.ask(r.table_drop("old"))
    world.shipped()
    release_log(world)
    world.shipped()
    world.add_vault("second")
    assert world.do("backups", vaults=["second"])["state"] == "successful"
    pause(world)
    world.ask(r.table("t").get(11).delete())
    world.shipped("second")

    def changes(table, key):
        return [one["change"] for one in world.ask(SYSTEM.table("history").get(["test", table, key]))["versions"]]

    assert changes("t", 10) == ["created"]
    release_log(world)
    world.shipped("second")
    assert changes("t", 10) == ["stood"], "entries are missing between the other vault and this server's log"
    assert changes("old", 1) == ["created", "table dropped"]


@pytest.mark.slow
def test_vault_of_another_cluster_is_not_used(world):
    """Another volume was mounted at the vault's location. It can still be read by URL."""
    fill(world, "main")
    pause(world)
    label = world.path / "main" / "vault.json"
    label.write_text(json.dumps({**json.loads(label.read_text()), "cluster_id": "other"}))
    world.ask(r.table("t").get(5).delete())
    assert restored(world) == [0, 1, 2, 3, 4, 6, 7, 8, 9, 10], "from the server's own log"
    assert "belongs to the cluster other" in restored(world, vault="main")
    assert 5 in restored(world, vault=world.url("main"), to="index:10")
    assert "belongs to the cluster other" in world.do("backup_tasks", task="verify", vaults=["main"])


@pytest.mark.slow
def test_history_queries_read_damaged_segment_locally(world):
    """The local log lacks the older entries, so both sources are needed."""
    world.data._now_ms = lambda: world.now_ms
    fill(world, "main")
    since = format_time(world.now_ms)
    release_log(world)
    world.shipped()
    name = str(world.log.applied_index + 1)
    world.ask(r.table("t").get(5).update({"n": 1}))
    world.shipped()
    newest = max(list_segments(OfflineVault(world.url("main"))), key=lambda segment: segment.last_index)
    damage(world, "main", newest.name)
    versions = world.ask(SYSTEM.table("history").get(["test", "t", 5]))["versions"]
    assert [version["row"] for version in versions] == [{"id": 5}, {"id": 5, "n": 1}]
    assert world.ask(SYSTEM.table("writes").get([since, "latest"]))["since"] is None
    assert sum(world.ask(SYSTEM.table("activity").get([since, "latest"]))["written"]) == 3
    assert world.do("undos", queries=[name])["changed"] == 1


@pytest.mark.slow
def test_document_known_only_from_local_log_is_not_new(world):
    """Its table was renamed in the missing entries."""
    fill(world, "main")
    world.ask(r.table_create("before"))
    world.ask(r.table("before").insert([{"id": 1}, {"id": 2}]))
    world.shipped()
    pause(world)
    world.ask(r.table_drop("t"))
    world.ask(r.db_create("d"))
    world.ask(r.db("test").config().update({"name": "other"}))
    world.ask(r.db("d").table_create("t"))
    world.ask(r.db("d").config().update({"name": "test"}))
    release_log(world)
    for query in (r.db("other").table("before").get(1).update({"n": 1}), r.db("other").table("before").get(2).delete()):
        world.ask(query)
    world.ask(r.db("other").table("before").insert({"id": 3}))

    def changes(key):
        versions = world.ask(SYSTEM.table("history").get(["other", "before", key]))["versions"]
        return [(version["change"], version["row"]) for version in versions]

    assert changes(1) == [("changed", {"id": 1, "n": 1})]
    assert changes(2) == [("deleted", None)]
    assert changes(3) == [("created", {"id": 3})]


@pytest.mark.slow
def test_drop_after_gap_uses_name_from_vault(world):
    world.data._now_ms = lambda: world.now_ms
    fill(world, "main")
    since = format_time(world.now_ms)
    pause(world)
    world.ask(r.table("t").get(5).delete())
    release_log(world)
    world.ask(r.table_drop("t"))
    found = world.ask(SYSTEM.table("writes").get([since, "latest"]))["writes"]
    assert [(change["change"], change["name"]) for one in found for change in one["changes"]] == [("dropped", "test.t")]
    assert [drop["table"] for drop in world.ask(SYSTEM.table("activity").get([since, "latest"]))["drops"]] == ["test.t"]


@pytest.mark.slow
@pytest.mark.parametrize("has_both", [False, True])
def test_entries_written_by_clone_are_ignored(world, has_both):
    """A server that was started from a copy of the data directory has archived its own entries."""
    fill(world, "main")
    vault, index = OfflineVault(world.url("main")), world.log.applied_index
    if has_both:
        world.ask(r.table("t").get(6).update({"n": 1}))
        world.shipped()
    pause(world)
    [table] = [table for table in world.data.catalog.tables.values() if table.name == "t"]
    for at in range(max(chunk.last_index for chunk in list_segments(vault)) + 1 - has_both, index + 4):
        effect = (PUT_ROW, table.table_id, primary_key_bytes(5), b'{"id":5,"clone":true}')
        entry = (at, 1, int(EntryKind.NORMAL), encode([effect], world.now_ms))
        chunk = SliceName(at, at, world.now_ms, world.now_ms)
        vault.put(chunk.name, encode_segment(ArchivedSegment(vault.label()["cluster_id"], (entry,))))
    for number in range(6):
        world.ask(r.table("t").get(6).update({"n": number}))
    assert [one["row"] for one in world.ask(SYSTEM.table("history").get(["test", "t", 5]))["versions"]] == [{"id": 5}]
    between = [f"index:{index}", f"index:{index + 3}"]
    [table] = world.ask(SYSTEM.table("differences").get([*between, ["test.t"], {"rows": True}]))["tables"]
    assert [one["key"] for one in table["keys"]] == [6]
    row = world.do("restores", to=between[1], table="test.t", **{"as": {"test.t": "test.then"}})
    assert row["state"] == "successful" and world.rows("then")[5] == {"id": 5}


@pytest.mark.slow
def test_writes_are_found_after_image_with_early_time(world, monkeypatch):
    """The clock was an hour behind for this base backup and the next, and was then corrected."""
    monkeypatch.setattr("rewinddb.model.log.origin.WINDOW_ENTRIES", 1)
    world.data._now_ms = lambda: world.now_ms
    fill(world, "main")
    since = format_time(world.now_ms)
    behind = world.log.applied_index + 1
    world.now_ms -= 3_600_000
    for _ in range(5):
        world.ask(r.table("t").get(5).update({"n": r.row["n"].default(0) + 1}))
    for _ in range(2):
        assert world.do("backups")["state"] == "successful"
    world.now_ms += 3_600_000
    for step in (
        ClockStep(1, 1, behind - 1, -3_600_000),
        ClockStep(behind, behind, world.log.applied_index, 3_600_000),
    ):
        world.propose(step_effects(world.data.catalog.documents(CLOCK_STEPS), step))
    world.shipped()
    release_log(world)
    found = world.ask(SYSTEM.table("writes").get([since, "latest", {"tables": ["test.t"]}]))
    assert sum(one["changed"] for one in found["writes"]) == 5
