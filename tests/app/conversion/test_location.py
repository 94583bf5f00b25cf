"""The decision where a server's data come from, for each layout of directories."""

from pathlib import Path

import pytest

from rewinddb.app.conversion.location import locate
from rewinddb.conf.settings import load
from rewinddb.model.errors import RewindError

CONVERTED = "rethinkdb_data/rewinddb/identity.json rethinkdb_data/rewinddb/converted.json"
OLD = "rethinkdb_data/metadata"


@pytest.fixture
def decide(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def decide(files, directory, own_files=(), **settings):
        for file in map(Path, files.split()):
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(b"RethinkDB\0")
        before = set(tmp_path.rglob("*"))
        try:
            return locate(load(None, {"server.data_dir": directory, **settings}), own_files)
        finally:
            assert set(tmp_path.rglob("*")) == before

    return decide


@pytest.mark.parametrize(
    ("files", "directory", "data_dir", "warned_of"),
    [
        ("", "rewinddb_data", "rewinddb_data", None),
        (OLD, "rethinkdb_data", "rethinkdb_data/rewinddb", None),
        (OLD, "chosen", "chosen", None),
        (OLD, "rewinddb_data", "rewinddb_data", "rethinkdb_data"),
        (OLD, "rewinddb", "rewinddb", "rethinkdb_data"),
        ("metadata", "rethinkdb_data", "rethinkdb_data", "."),
        (CONVERTED, "rewinddb_data", "rewinddb_data", "rethinkdb_data"),
        (f"{OLD} {CONVERTED}", "rethinkdb_data", "rethinkdb_data/rewinddb", None),
        (f"{OLD} {CONVERTED}", "rethinkdb_data/rewinddb", "rethinkdb_data/rewinddb", None),
        (f"{OLD} {CONVERTED} rewinddb_data/identity.json", "rewinddb_data", "rewinddb_data", None),
        (f"{OLD} rewinddb_data/identity.json", "rewinddb_data", "rewinddb_data", "rethinkdb_data"),
        (f"{OLD} rewinddb/identity.json", ".", "rewinddb", "rethinkdb_data"),
        ("a/metadata a/rewinddb/identity.json", "a", "a/rewinddb", "a"),
    ],
)
def test_unused_data_are_named(decide, tmp_path, files, directory, data_dir, warned_of):
    if warned_of and not any(name.startswith(f"{data_dir}/identity") for name in files.split()):  # it would be empty
        with pytest.raises(RewindError, match=f"`--data-dir {tmp_path / warned_of}`.*To start empty"):
            decide(files, directory)
        return
    location = decide(files, directory)
    assert location.data_dir == Path(data_dir)
    commands = [warning.split("`")[1] for warning in location.warnings]
    assert commands == ([f"rewinddb serve --data-dir {tmp_path / warned_of}"] if warned_of else [])


@pytest.mark.parametrize("directory", ["rethinkdb_data/rewinddb", "."])
def test_refusal_names_the_right_directory(decide, tmp_path, directory):
    with pytest.raises(RewindError, match=f"`--data-dir {tmp_path}/rethinkdb_data`"):
        decide(OLD, directory)


@pytest.mark.parametrize("setting", ["cluster.join", "bootstrap.vault"])
def test_subdirectory_may_be_filled_from_elsewhere(decide, setting):
    assert decide(OLD, "rethinkdb_data/rewinddb", **{setting: "given"}).warnings


def test_new_directory_may_have_only_the_files_of_its_server(decide):
    own = [Path("a/pid"), Path("a/logs/server.log"), Path("notes")]
    assert not decide("a/log_file a/pid a/logs/server.log", "a", own).has_data
    with pytest.raises(RewindError, match="holds notes"):
        decide("a/notes", "a", own)
