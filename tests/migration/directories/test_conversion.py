"""A conversion publishes everything or nothing. `integration/app/test_conversion.py` serves its result."""

import json
import shutil
from contextlib import nullcontext

import click
import pytest

from rewinddb.app.conversion import location
from rewinddb.app.conversion.location import located_data, preview_location
from rewinddb.cli.click_classes import ExistingDataDir
from rewinddb.cli.main import main
from rewinddb.conf.settings import load, resolve_data_dir
from rewinddb.migration.directories import conversion
from rewinddb.migration.directories.block_file import BlockFile
from rewinddb.migration.directories.conversion import ConversionRefused, convert
from rewinddb.migration.directories.conversion_record import Diverged, read_commits
from rewinddb.model.errors import BadSetting, DiskFull
from rewinddb.storage.checkpoint_reader import CheckpointReader
from tests.migration.directories.kit import Reading, Recording, blocks_of, canonical, overwritten, replaced


def converted_rows(directory):
    with CheckpointReader(directory / "rows") as reader:
        return {
            reader.catalog.name_of(table): [
                canonical(json.loads(row)) for block in reader.blocks(table.table_id) for row in block.rows
            ]
            for table in reader.catalog.tables.values()
        }


def expected_rows(recording):
    return {name: table["rows"] for name, table in recording.answers["tables"].items()}


def run(recording, destination, **options):
    convert(recording.path, destination, lambda line: None, 0, **options)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "workers"), [("clean", 0), ("killed", 0), ("rewritten", 0), ("clean", 2)])
def test_key_ranges_add_up_to_the_tables_in_rethinkdb_order(recorded, tmp_path, monkeypatch, kind, workers):
    monkeypatch.setattr(conversion, "max_worker_count", lambda: workers)
    run(recorded(kind), tmp_path / "new", part_bytes=40_000)
    assert converted_rows(tmp_path / "new") == expected_rows(recorded(kind))


def first_block(path, is_victim):
    return next(offset for offset, block in blocks_of(path) if is_victim(block))


def in_metadata(recording, text, replacement):
    """Replaces a text wherever the last commit has it."""
    path = recording.path / "metadata"
    content = bytearray(path.read_bytes())
    starts = [offset + 8 + block.index(text) for offset, block in blocks_of(path) if text in block]
    for start in starts:
        content[start : start + len(replacement)] = replacement
    return overwritten(path, min(starts), content[min(starts) : max(starts) + len(replacement)])


DAMAGE = {
    "shop.orders: its file": lambda clean: replaced(clean.file("shop.orders"), None),
    r"shop.orders: hash shard \d is damaged": lambda clean: overwritten(
        path := clean.file("shop.orders"), first_block(path, lambda block: block.startswith(b"rdbl")), bytes(512)
    ),
    "no row is lost": lambda clean: overwritten(
        path := clean.file("shop.orders"), first_block(path, lambda block: block.startswith(b"inte")), bytes(512)
    ),
    "all users are lost": lambda clean: replaced(clean.path / "metadata", 0),
    "the users and their passwords are lost": lambda clean: in_metadata(clean, b"\x05admin", b"\x05bdmin"),
    "shop.people: the index `months` cannot be carried over": lambda clean: in_metadata(clean, b"[26,[", b"[99,{"),
    "shop.people: its write hook cannot be carried over": lambda clean: in_metadata(clean, b"[65,[", b"[11,["),
}


@pytest.mark.parametrize("cause", DAMAGE)
def test_damage_is_named_and_leaves_nothing(clean, tmp_path, cause):
    with DAMAGE[cause](clean), pytest.raises(ConversionRefused, match=f"(?s){cause}.*--salvage"):
        run(clean, tmp_path / "new")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize("server", ["a", "c"])
def test_member_of_a_cluster_is_refused(recorded, tmp_path, server):
    with pytest.raises(ConversionRefused, match=r"RethinkDB cluster.*rewinddb restore"):
        convert(recorded("cluster").folder / server, tmp_path / "new", lambda line: None, 0)


def test_free_space_is_checked_first(clean, tmp_path, monkeypatch):
    monkeypatch.setattr(conversion, "spare_bytes", lambda path: 1000)
    with pytest.raises(DiskFull, match="needs about"):
        run(clean, tmp_path / "new")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize("left", ["new.converting", "new/.converting"])
def test_leftovers_of_a_killed_conversion_are_replaced(recorded, tmp_path, left):
    """The second kind is that of a destination that existed, and was being filled."""
    run(recorded("killed"), tmp_path / left)
    if "/" in left:
        for name in ("rows", "lock"):
            (tmp_path / left / name).rename(tmp_path / "new" / name)
    run(recorded("killed"), tmp_path / "new")
    assert converted_rows(tmp_path / "new") == expected_rows(recorded("killed"))
    assert not (tmp_path / left).exists()


def settings_for(directory, **overrides):
    return load(None, {"server.data_dir": str(directory), **overrides})


def locate(directory):
    given = settings_for(directory)
    with located_data(given, location.locate(given), pytest.fail) as settings:
        return settings.server.data_dir


@pytest.mark.slow
def test_start_after_a_commit_of_rethinkdb_is_refused_until_a_side_is_chosen(tmp_path):
    recording = Recording("killed", tmp_path)
    converted, table = recording.path / "rewinddb", recording.file("test.rows")
    with BlockFile(table) as file:
        slot = table.read_bytes().index(file.commit.record)
    with overwritten(table, slot, bytes(4096)):
        earlier = read_commits(recording.path)
    run(recording, converted)
    assert locate(recording.path) == str(converted)
    record = json.loads((converted / "converted.json").read_text())
    (converted / "converted.json").write_text(json.dumps({**record, "commits": earlier}))
    with pytest.raises(Diverged, match=r"(?s)RethinkDB's data, run `mv .*RewindDB's data, run `rm "):
        locate(recording.path)
    assert locate(converted) == str(converted)
    with replaced(table, None), replaced(recording.path / "metadata", None):
        assert locate(recording.path) == str(converted)
    (converted / "converted.json").unlink()
    assert locate(recording.path) == str(converted)
    shutil.rmtree(converted)
    assert resolve_data_dir(recording.path) == recording.path


@pytest.mark.parametrize(
    ("overrides", "outcome"),
    [
        ({"admin.require_password": True, "server.expect_data": True}, nullcontext()),
        ({"cluster.peers": ["a", "b"], "cluster.secret_file": "secret"}, pytest.raises(BadSetting, match="--peers")),
    ],
)
def test_preview_changes_nothing_and_refuses_a_cluster(clean, overrides, outcome):
    with outcome:
        given = settings_for(clean.path, **overrides)
        settings = preview_location(given, location.locate(given))
        assert not settings.admin.require_password and not settings.server.expect_data
    assert not (clean.path / "rewinddb").exists()


def test_every_command_that_reads_a_data_directory_resolves_it():
    def options(command, path):
        context = click.Context(command)
        yield from ((path, option) for option in command.params if "--data-dir" in option.opts)
        for name in command.list_commands(context) if isinstance(command, click.Group) else ():
            yield from options(command.get_command(context, name), f"{path} {name}".strip())

    found = dict(options(main, ""))
    assert {path for path, option in found.items() if not isinstance(option.type, ExistingDataDir)} == {"serve"}
    assert len(found) > 4


def test_what_rethinkdb_opens_is_converted_with_notices(recorded, tmp_path):
    path, lines = recorded("interrupted").path, []
    convert(path, tmp_path / "new", lines.append, 0)
    posts = [canonical({"id": "cut", "text": "\ufffd rest"}), canonical({"id": "whole"})]
    reading = Reading(path)
    assert (
        converted_rows(tmp_path / "new")
        == reading.rows
        == {"test.posts": posts, "test.new": [], "recovered.orphan": []}
    )
    notices = [line.removeprefix("Warning: ") for line in lines if line.startswith("Warning")]
    assert notices == [*reading.source.notices, *reading.notices] and not reading.findings
    assert [notice.partition(":")[0] for notice in notices] == ["recovered.orphan", "test.new", "test.posts"]
    assert '1 row, with the key "cut"' in notices[-1]


@pytest.mark.parametrize(
    ("kind", "lost", "has_password"),
    [("clean", "*-*", True), ("interrupted", "*-*", False), ("interrupted", "metadata", True)],
)
def test_advice_has_a_password_unless_admin_is_known_to_have_none(recorded, tmp_path, kind, lost, has_password):
    with replaced(min(recorded(kind).path.glob(lost)), 0), pytest.raises(ConversionRefused) as refused:
        run(recorded(kind), tmp_path / "new")
    assert {flag in refused.value.hint for flag in ("--initial-password-file", "--password-file")} == {has_password}
