"""A vault's URL and files mean the same in any working directory."""

from pathlib import Path

import pytest

from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.stores.factory import open_store
from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.format.access import FILE_FIELDS, access_for_url, open_vault, parse_access
from rewinddb.backup.vaults.format.locations import (
    directory_creation_error,
    directory_url,
    local_directory,
    location_conflict,
    urls_overlap,
)
from rewinddb.model.errors import BadSetting


@pytest.fixture(autouse=True)
def home(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "started").mkdir()
    monkeypatch.chdir(tmp_path / "started")
    return tmp_path / "home"


@pytest.mark.parametrize(
    "url", ["file://srv/backups", "local://srv", "file://./srv", "file://", "simplecache::file://x"]
)
def test_relative_directory_is_rejected(tmp_path, url):
    for access in (lambda: parse_access({"name": "v", "url": url}), lambda: access_for_url(url)):
        with pytest.raises(BadSetting, match=r"a slash is missing.*\n?.*use [a-z:]+:///"):
            access()
    assert list((tmp_path / "started").iterdir()) == []


def test_unknown_scheme_is_rejected():
    with pytest.raises(BadSetting, match=r"^gopher:// is not a supported URL scheme"):
        access_for_url("gopher://srv/backups")


@pytest.mark.parametrize(
    ("url", "said"),
    [
        (" file:///srv", "begins or ends with white space"),
        ("file:///srv/backups\n", "begins or ends with white space"),
        ("file:///srv/${NAME}", "contains a variable"),
        ("file:///$HOME/backups", "contains a variable"),
        ("s3://<bucket>/backups", "contains a variable"),
        ("gopher::s3://bucket", "is not a supported URL scheme"),
        ("s3://", "no host or bucket"),
        ("sftp:///", "no host or bucket"),
        ("sftp://host:22a/backups", "Port could not be cast"),
    ],
)
def test_malformed_url_is_rejected(url, said):
    with pytest.raises(BadSetting) as refused:
        access_for_url(url)
    assert said in refused.value.message


def test_existing_directory_may_have_any_name(tmp_path):
    for name in ("$x", "${x}", "x "):
        (tmp_path / name).mkdir()
        assert access_for_url(f"file://{tmp_path}/{name}").url == f"file://{tmp_path}/{name}"


@pytest.mark.parametrize("url", ["file://~/backups", "file:///~/backups", "local://~/backups"])
def test_home_directory_is_expanded(home, url):
    access = parse_access({"name": "v", "url": url})
    assert open_store(access.url, {})[1] == f"{home}/backups"
    assert parse_access(access.as_plain()) == access


def test_remote_home_directory_is_rejected():
    with pytest.raises(BadSetting, match=r"^ssh:.* another machine"):
        parse_access({"name": "v", "url": "ssh://ann@host/~/backups"})
    assert parse_access({"name": "v", "url": "s3://bucket/~/x"}).url == "s3://bucket/~/x"


def test_localhost_is_accepted():
    assert parse_access({"name": "v", "url": "file://localhost/srv"}).url == "file:///srv"


@pytest.mark.parametrize("field", FILE_FIELDS)
def test_file_paths_become_absolute(tmp_path, home, field):
    for given, expected in (("~/x", home / "x"), ("x", tmp_path / "started" / "x"), ("/x", "/x")):
        assert getattr(parse_access({"name": "v", "url": "file:///v", field: given}), field) == str(expected)


@pytest.mark.parametrize("name", ["my backups", "100%20", "a#b?c", "ä"])
def test_directory_url_round_trips(tmp_path, name):
    folder = tmp_path / name
    OfflineTool().attach(open_vault(access_for_url(directory_url(str(folder))))).claim("c", 1)
    assert (folder / "vault.json").exists()


def test_paths_stored_by_earlier_versions_keep_their_meaning(tmp_path, home):
    """Those versions stored paths as typed, and resolved them against the working directory."""
    started = tmp_path / "started"
    for url, expected in (
        ("file://srv/backups", f"{started}/srv/backups"),
        ("file://~/backups", f"{home}/backups"),
        ("file:///~/backups", "/./~/backups"),
        ("file:///srv", "/srv"),
    ):
        access = VAULTS.decode(
            {"id": "1", "name": "v", "url": url, "key_file": "~/key", "options_file": "options"}
        ).access
        assert open_store(access.url, {})[1] == expected
        assert parse_access(access.as_plain()) == access
        assert (access.key_file, access.options_file) == (f"{started}/~/key", f"{started}/options")
    assert VAULTS.decode({"id": "1", "name": "v", "url": "s3://b/x"}).url == "s3://b/x"


def test_equivalent_urls_overlap():
    for one, other in (
        ("file:///a/b", "file:///a//b/"),
        ("file:///a/b", "local:///a/c/../b"),
        ("file:///a/b", "simplecache::file:///a/./b"),
        ("file:///a", "file:///a/b/c"),
        ("s3://bucket/x", "s3a://bucket/x/"),
        ("ssh://ann@host/x", "sftp://ann@host/x/y"),
    ):
        assert urls_overlap(one, other) and urls_overlap(other, one)
    for one, other in (("file:///a/b", "file:///a/bc"), ("s3://b/x", "gs://b/x"), ("file:///b/x", "s3://b/x")):
        assert not urls_overlap(one, other)


def test_location_must_not_overlap_the_data_or_another_vault(tmp_path):
    for name in ("data", "main", "free"):
        (tmp_path / name).mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "data")
    (tmp_path / "other").symlink_to(tmp_path / "main")
    others, data = {"first": f"file://{tmp_path}/main", "far": "s3://bucket/x"}, tmp_path / "data"
    for near in ("data", "data/vault", "link/vault", ""):
        assert "overlaps the data directory" in location_conflict(f"file://{tmp_path}/{near}", others, data)
    for taken in ("main", "main/more", "other"):
        assert "of the vault `first`" in location_conflict(f"file://{tmp_path}/{taken}", others, data)
    assert "of the vault `far`" in location_conflict("s3://bucket/x/y", others, data)
    for free in (f"file://{tmp_path}/free", f"file://{tmp_path}/new", "s3://bucket/y"):
        assert location_conflict(free, others, data) == ""


def test_uncreatable_directory_is_rejected(tmp_path):
    (tmp_path / "file").write_text("x")
    (tmp_path / "nowhere").symlink_to(tmp_path / "gone")
    for name in ("file", "file/inside", "nowhere", "nowhere/inside"):
        assert "is not a directory" in directory_creation_error(f"file://{tmp_path}/{name}")
    assert "cannot be created" in directory_creation_error(f"file://{tmp_path}/{'x' * 300}")
    assert directory_creation_error(f"file://{tmp_path}/new/vault") == ""
    assert not (tmp_path / "new").exists()


def test_remote_stores_have_no_local_directory(tmp_path):
    for url in ("s3://bucket/x", "ssh://host:22/x/~", "simplecache::s3://bucket/x"):
        assert (local_directory(url), directory_creation_error(url), access_for_url(url).url) == (None, "", url)
    assert local_directory("FILE:///srv") == "/srv"
    assert access_for_url(f"file://{tmp_path}/a:b").url == f"file://{tmp_path}/a:b"
    assert directory_creation_error(f"file://{tmp_path}") == "" and list((tmp_path / "started").iterdir()) == []
    with pytest.raises(BadSetting, match="white space"):
        access_for_url("s3://bucket/x ")


def test_second_mount_is_the_same_location(tmp_path, monkeypatch):
    """Resolving symbolic links does not reveal it."""
    (tmp_path / "main").mkdir()
    (tmp_path / "mount").symlink_to(tmp_path / "main")
    others = {"far": "s3://bucket/x", "first": f"file://{tmp_path}/main"}
    assert "`first`" in location_conflict(
        f"file://{tmp_path}/main/inner", {"first": f"file://{tmp_path}/mount"}, Path("/data")
    )
    assert "overlaps the data directory" in location_conflict(f"file://{tmp_path}/main", {}, tmp_path / "mount")
    monkeypatch.setattr("os.path.realpath", lambda folder, **how: folder)
    assert "of the vault `first`" in location_conflict(f"file://{tmp_path}/mount", others, tmp_path / "data")
