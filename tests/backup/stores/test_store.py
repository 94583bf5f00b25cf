"""Objects get their final names only when complete and durable, and are accessible to their owner only."""

import errno
import json
import os
import pickle
import re
import stat
import threading
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.request import Request, urlopen

import asyncssh
import fsspec
import pytest
from fsspec import AbstractFileSystem
from fsspec.asyn import AsyncFileSystem
from fsspec.implementations.local import LocalFileSystem
from fsspec.implementations.memory import MemoryFileSystem
from s3fs import S3FileSystem

from rewinddb.backup.stores import factory
from rewinddb.backup.stores.deadlines import write_deadline_s
from rewinddb.backup.stores.directory import DirectoryStore
from rewinddb.backup.stores.factory import open_store
from rewinddb.backup.stores.fsspec_store import FsspecStore
from rewinddb.backup.vaults.archiving.lease import LEASE_TIMEOUT_S
from rewinddb.backup.vaults.format.vault import NotInVault, VaultUnavailable
from rewinddb.model.errors import BadSetting, UnfitArchive
from tests.backup.sftp_server import PASSWORD, SftpServer
from tests.backup.vault_kit import OfflineVault
from tests.platforms import path_of

NO_SPACE = OSError(errno.ENOSPC, "No space left on device")


@pytest.fixture
def sftp():
    server = SftpServer()
    yield server
    server.stop()


@pytest.fixture
def options(sftp, tmp_path):
    known_hosts = tmp_path / "known_hosts"
    known_hosts.write_text(sftp.known_hosts())
    return {"password": PASSWORD, "known_hosts": str(known_hosts)}


@pytest.fixture
def far(sftp, options, tmp_path):
    return OfflineVault(sftp.url(f"{tmp_path}/vault"), options)


@pytest.fixture(params=["folder", "sftp"])
def vault(request, tmp_path):
    return OfflineVault(f"file://{tmp_path}/vault") if request.param == "folder" else request.getfixturevalue("far")


def files_in(folder):
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file())


@pytest.mark.slow
def test_basic_operations(vault, tmp_path):
    assert vault.label() is None and vault.names("log") == [] and not vault.exists("log/a")
    vault.claim("c", 1)
    vault.put_stored("log/a", b"entries")
    vault.put_stored("log/a", b"entries")
    vault.put_stored("images/one/table/0", b"")
    with pytest.raises(UnfitArchive, match="written once"):
        vault.put_stored("log/a", b"others")
    assert vault.label()["cluster_id"] == "c"
    assert vault.get_stored("log/a") == b"entries" and vault.get_stored("images/one/table/0") == b""
    assert vault.names("log") == [("log/a", 7)] and vault.names("images") == [("images/one/table/0", 0)]
    with pytest.raises(NotInVault):
        vault.get_stored("log/b")
    assert vault.directories("images") == ["one"]
    vault.delete_empty("images/one")
    assert files_in(tmp_path / "vault") == ["images/one/table/0", "log/a", "vault.json"]
    vault.delete("images/one/table/0")
    vault.delete("images/one/table/0")
    for _ in range(2):
        vault.delete_empty("images/one")
    assert vault.directories("log") == vault.directories("none") == []
    assert [path.name for path in (tmp_path / "vault" / "images").iterdir()] == []


@pytest.mark.slow
def test_only_the_owner_can_read_a_vault(vault, tmp_path):
    """It contains the users' credentials."""
    before = os.umask(0o022)
    try:
        vault.claim("c", 1)
        vault.put("images/one/table/0", b"rows")
    finally:
        os.umask(before)
    root = tmp_path / "vault"
    modes = {stat.S_IMODE(path.stat().st_mode) for path in (root, *root.rglob("*")) if path.is_dir()}
    assert modes == {0o700}
    assert {stat.S_IMODE(path.stat().st_mode) for path in root.rglob("*") if path.is_file()} == {0o600}
    assert vault.permissions_warning() == ""
    root.chmod(0o750)
    assert (
        "accessible to other OS users" in vault.permissions_warning()
        and f"chmod -R go-rwx {root}" in vault.permissions_warning()
    )


def test_uncreatable_directory_gives_the_os_error():
    with pytest.raises(VaultUnavailable, match="No such file or directory"):
        OfflineVault("file:///proc/no/vault").put_stored("log/a", b"")


@pytest.mark.parametrize("call", ["replace", "fsync"])
def test_failed_rename_leaves_no_final_object(tmp_path, monkeypatch, call):
    """A fallback copy could be interrupted and leave a partial object that is never rewritten."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    vault.put_stored("log/before", b"")

    def fail(*paths, **more):
        raise NO_SPACE

    with monkeypatch.context() as patched:
        patched.setattr(os, call, fail)
        with pytest.raises(VaultUnavailable, match="No space left"):
            vault.put_stored("log/a", b"0123456789")
        assert files_in(tmp_path / "vault") == ["log/before"]
    vault.put_stored("log/a", b"0123456789")
    assert vault.get_stored("log/a") == b"0123456789"


def test_write_returns_only_when_durable(tmp_path, monkeypatch):
    """The file is synced before its name, and each new directory before its contents, also on a retry."""
    synced, sync = [], os.fsync
    monkeypatch.setattr(os, "fsync", lambda handle: (synced.append(path_of(handle)), sync(handle)))
    store = DirectoryStore(f"{tmp_path}/vault")
    store.write(f"{tmp_path}/vault/images/one/0", b"rows", sync_directory=True)
    *folders, part, last = synced
    assert folders == [tmp_path, tmp_path / "vault", tmp_path / "vault/images"]
    assert part.name.startswith("0.part-") and last == tmp_path / "vault/images/one"
    synced.clear()
    OfflineVault(f"file://{tmp_path}/vault").put_stored("images/one/0", b"rows")
    assert synced == [last]


def test_unlistable_directory_is_not_empty():
    """Otherwise its objects would seem lost, and what depends on them would be deleted."""

    class Place(MemoryFileSystem):
        store, cachable = {}, False
        find = AbstractFileSystem.find  # from folder to folder, without those that fail

        def ls(self, path, detail=True, **options):
            if broken in path:
                raise OSError(errno.EIO, "Input/output error")
            itself = {"name": path, "type": "directory", "size": 0}  # as S3 lists explicitly created directories
            return [itself, *super().ls(path, detail=detail, **options)]

    broken = "nothing"
    store = FsspecStore(Place(), is_atomic=True)
    for name in ("log/a", "images/one/0"):
        store.write(f"/vault/{name}", b"rows", sync_directory=True)
    assert sorted(store.files("/vault")) == [("/vault/images/one/0", 4), ("/vault/log/a", 4)]
    assert store.files("/vault/none") == []
    broken = "images/one"
    with pytest.raises(OSError, match="Input"):
        store.files("/vault")


def test_file_deleted_during_a_listing_hides_no_other(tmp_path, monkeypatch):
    vault, real_stat = OfflineVault(f"file://{tmp_path}/vault"), os.stat
    for number in range(20):
        vault.put_stored(f"log/{number}", b"")
        vault.put_stored(f"log/{number}-goes", b"")

    def late_stat(path, **options):
        if str(path).endswith("-goes"):
            Path(path).unlink(missing_ok=True)
        return real_stat(path, **options)

    monkeypatch.setattr(os, "stat", late_stat)
    assert sorted(vault.names("log")) == sorted((f"log/{number}", 0) for number in range(20))


def test_directory_deleted_during_a_listing_hides_no_other(tmp_path, monkeypatch):
    real_stat = os.lstat
    for name in ("a", "goes", "z"):
        (tmp_path / name).mkdir()

    def late_stat(path, **options):
        if str(path).endswith("/goes"):
            with suppress(FileNotFoundError):
                Path(path).rmdir()
        return real_stat(path, **options)

    monkeypatch.setattr(os, "lstat", late_stat)
    assert sorted(DirectoryStore(str(tmp_path)).directories(str(tmp_path))) == ["a", "z"]


@pytest.mark.parametrize("broken", ["pipe_file", "mv"])
def test_non_atomic_store_renames_complete_objects(broken, monkeypatch):
    class Place(MemoryFileSystem):
        store, cachable = {}, False

    def fail(*arguments, **options):
        raise NO_SPACE

    store = FsspecStore(Place(), is_atomic=False)
    with monkeypatch.context() as patched:
        patched.setattr(Place, broken, fail)
        with pytest.raises(OSError, match="No space left"):
            store.write("/vault/log/a", b"entries", sync_directory=True)
    assert store.files("/vault") == [] and store.size("/vault/log/a") is None
    store.write("/vault/log/a", b"entries", sync_directory=True)
    assert (store.files("/vault"), store.read("/vault/log/a")) == ([("/vault/log/a", 7)], b"entries")


def test_vault_of_a_newer_format_is_refused(tmp_path):
    vault = OfflineVault(f"file://{tmp_path}/vault")
    vault.claim("c", 1)
    label = json.loads((tmp_path / "vault" / "vault.json").read_bytes())
    (tmp_path / "vault" / "vault.json").write_text(json.dumps({**label, "format": label["format"] + 1}))
    with pytest.raises(UnfitArchive, match=f"has vault format {label['format'] + 1}; this version reads"):
        OfflineVault(f"file://{tmp_path}/vault").label()


@pytest.mark.slow
def test_sftp_syncs_and_renames(far, sftp, tmp_path):
    far.put_stored("log/a", b"entries")
    assert [call for call in sftp.calls if call != "remove"] == ["fsync", "posix_rename"]
    sftp.refuses = {"posix_rename": asyncssh.SFTPOpUnsupported("no such extension")}
    far.put_stored("log/b", b"entries")
    assert sftp.calls[-1] == "rename"
    sftp.refuses["rename"] = asyncssh.SFTPFailure("no")
    with pytest.raises(VaultUnavailable):
        far.put_stored("log/c", b"entries")
    assert files_in(tmp_path / "vault") == ["log/a", "log/b"]


@pytest.mark.slow
def test_reconnect_uses_the_current_credentials(sftp, options, tmp_path):
    asked = []

    def now():
        asked.append(dict(options))
        return asked[-1]

    vault = OfflineVault(sftp.url(f"{tmp_path}/vault"), now, retry_delays_s=(0.1,))
    vault.put_stored("log/a", b"entries")
    sftp.cut()
    assert vault.get_stored("log/a") == b"entries"
    sftp.password = options["password"] = "another"
    sftp.cut()
    vault.put_stored("log/b", b"entries")
    assert [found["password"] for found in asked] == [PASSWORD, PASSWORD, "another"]
    assert pickle.loads(pickle.dumps(OfflineVault(sftp.url(f"{tmp_path}/vault"), options))).exists("log/b")


@pytest.mark.slow
def test_unknown_host_key_is_refused(sftp, options, tmp_path, monkeypatch):
    url = sftp.url(f"{tmp_path}/vault")
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(BadSetting, match=r"not trusted.*known_hosts"):
        OfflineVault(url, {"password": PASSWORD})
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh" / "known_hosts").write_text(sftp.known_hosts())
    assert not OfflineVault(url, {"password": PASSWORD}).exists("log/a")
    other = SftpServer().known_hosts().partition(" ")[2]
    Path(options["known_hosts"]).write_text(f"[127.0.0.1]:{sftp.port} {other}")
    with pytest.raises(BadSetting, match="not trusted"):
        OfflineVault(url, options)
    assert not OfflineVault(url, {**options, "known_hosts": None}).exists("log/a")


@pytest.mark.slow
def test_unlistable_sftp_directory_is_not_empty(far, sftp):
    far.put_stored("log/a", b"entries")
    sftp.refuses = {"scandir": asyncssh.SFTPFailure("Input/output error")}
    with pytest.raises(VaultUnavailable):
        far.names("log")
    sftp.refuses = {"stat": asyncssh.SFTPPermissionDenied("no")}
    with pytest.raises(VaultUnavailable):
        far.exists("log/a")


@pytest.fixture
def s3():
    """The options of an S3 server with an empty bucket."""
    from moto.server import ThreadedMotoServer  # takes a second

    server = ThreadedMotoServer("127.0.0.1", 0)
    server.start()
    host, port = server.get_host_and_port()
    urlopen(Request(f"http://{host}:{port}/bucket", method="PUT")).close()
    yield {"key": "key", "secret": "secret", "endpoint_url": f"http://{host}:{port}"}
    server.stop()


@pytest.mark.slow
def test_s3_listings_are_not_cached(s3):
    one, other = (OfflineVault("s3://bucket/vault", s3) for _ in range(2))
    assert one.label() is None and one.names("log") == other.names("log") == []
    one.claim("c", 1)
    one.put_stored("log/a", b"entries")
    assert other.names("log") == [("log/a", 7)] and other.get_stored("log/a") == b"entries"
    with pytest.raises(UnfitArchive, match="written once"):
        other.put_stored("log/a", b"others")
    assert one.names("log") == [("log/a", 7)] and one.directories("log") == []
    other.delete("log/a")
    assert not one.exists("log/a") and one.names("log") == []
    with pytest.raises(NotInVault):
        one.get_stored("log/a")


@pytest.mark.slow
def test_s3_operations_take_one_request_each(s3, monkeypatch):
    store, root = open_store("s3://bucket/vault", s3)
    sent, call = [], S3FileSystem._get_s3_method_kwargs
    refused = set()

    def count(fs, method, *lists, **arguments):
        sent.append(method.__name__)
        if refused & {method.__name__, *arguments}:
            raise OSError("not implemented")
        return call(fs, method, *lists, **arguments | ({"MaxKeys": 3} if "Prefix" in arguments else {}))

    def requests(operation, *arguments):
        sent.clear()
        return operation(*arguments), list(sent)

    monkeypatch.setattr(S3FileSystem, "_get_s3_method_kwargs", count)
    log = f"{root}/log"
    a, b, c, d, e = paths = [f"{log}/{name}" for name in "abcde"]
    assert requests(store.files, log) == ([], ["list_objects_v2"])
    assert requests(store.size, a) == (None, ["head_object"])
    for path in (*paths, f"{log}s/other"):
        assert requests(store.write, path, b"rows", True) == (None, ["put_object"])  # noqa: FBT003
    assert requests(store.read, a) == (b"rows", ["get_object"])
    assert requests(store.size, a) == (4, ["head_object"])
    assert requests(store.files, log) == ([(path, 4) for path in paths], ["list_objects_v2"] * 2)
    assert requests(store.files, log, c) == ([(d, 4), (e, 4)], ["list_objects_v2"])
    assert requests(store.delete, a, b, f"{log}/none") == (None, ["delete_objects"])
    refused |= {"delete_objects", "StartAfter"}  # as some compatible stores do
    assert store.files(log, c) == [(d, 4), (e, 4)]
    store.delete(c, d)
    assert store.files(log) == [(e, 4)]
    refused.add("delete_object")
    with pytest.raises(OSError, match="not implemented"):
        store.delete(d, e)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "code"), [(400, "XAmzContentSHA256Mismatch"), (501, "NotImplemented"), (403, "AccessDenied")]
)
def test_s3_store_that_refuses_checksums_gets_a_hint_that_works(status, code):
    class Strict(BaseHTTPRequestHandler):
        def do_PUT(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            is_refused = "x-amz-sdk-checksum-algorithm" in self.headers
            body = f"<Error><Code>{code}</Code><Message>No.</Message></Error>".encode() if is_refused else b""
            self.send_response(status if is_refused else 200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def write(**more):
        options = {"key": "k", "secret": "s", "endpoint_url": f"http://127.0.0.1:{server.server_port}", **more}
        store, root = open_store("s3://bucket/vault", options)
        store.write(f"{root}/a", b"", sync_directory=True)

    with HTTPServer(("127.0.0.1", 0), Strict) as server, ExitStack() as cleanup:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        cleanup.callback(server.shutdown)
        with pytest.raises(OSError, match="No") as raised:
            write()
        hint = re.search(r"\{.*\}", str(raised.value))
        assert bool(hint) == (code != "AccessDenied")
        if hint:
            write(**json.loads(hint[0]))


@pytest.mark.slow
def test_end_of_a_directory_is_listed_and_several_objects_are_deleted(vault):
    for name in "abcd":
        vault.put_stored(f"log/{name}", b"x")
    assert vault.names_after("log/b") == vault.names_after("log/bb") == [("log/c", 1), ("log/d", 1)]
    vault.delete_many(["log/a", "log/none", "log/c"])
    assert vault.names("log") == [("log/b", 1), ("log/d", 1)]


def test_s3_options_are_kept_and_a_write_ends_before_the_lease():
    """Otherwise it could arrive after another server has taken over."""
    store, _ = open_store(
        "s3://bucket/vault", {"key": "k", "secret": "s", "config_kwargs": {"max_pool_connections": 3}}
    )
    assert store._fs.config_kwargs == {"retries": {"total_max_attempts": 1}, "max_pool_connections": 3}
    assert write_deadline_s(1 << 20) < LEASE_TIMEOUT_S


@pytest.mark.parametrize(
    "said",
    [
        "The difference between the request time and the current time is too large.",
        "certificate verify failed: certificate is not yet valid",
    ],
)
def test_clock_skew_error_gets_a_hint(tmp_path, monkeypatch, said):
    vault = OfflineVault(f"file://{tmp_path}/vault")

    def refuse(store, path):
        raise PermissionError(said)

    monkeypatch.setattr(DirectoryStore, "read", refuse)
    with pytest.raises(VaultUnavailable, match="clock of this machine may be wrong"):
        vault.label()


def test_object_is_synced_at_once_and_its_name_on_sync(tmp_path, monkeypatch):
    """Even an object that fits in a buffer. The directory is not synced for each object."""
    vault, synced = OfflineVault(f"file://{tmp_path}"), []
    (tmp_path / "log").mkdir()

    def sync(handle):
        found = os.fstat(handle)
        synced.append(found.st_size if stat.S_ISREG(found.st_mode) else path_of(handle))

    def synced_by(call, *arguments):
        synced.clear()
        call(*arguments)
        return synced

    monkeypatch.setattr(os, "fsync", sync)
    assert synced_by(vault.put_stored, "log/a", b"entries") == [7, tmp_path / "log"]
    assert synced_by(vault.put_stored, "log/b", b"rows", False) == [4]  # noqa: FBT003
    assert synced_by(vault.put_stored, "log/b", b"rows", False) == []  # noqa: FBT003
    assert synced_by(vault.sync, "log") == [tmp_path / "log"]
    assert synced_by(vault.put, "log/c", b"")[1:] == [tmp_path / "log"]
    assert synced_by(vault.claim, "c", 1)[1:] == [tmp_path]


def test_parent_directories_get_default_permissions(tmp_path):
    """Other OS users may have their own vaults in them."""
    before = os.umask(0o022)
    try:
        OfflineVault(f"file://{tmp_path}/all/vault").put_stored("log/a", b"")
    finally:
        os.umask(before)
    assert [stat.S_IMODE((tmp_path / name).stat().st_mode) for name in ("all", "all/vault")] == [0o755, 0o700]


def test_failure_to_remove_a_directory_is_raised(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "folder").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "folder")
    store = DirectoryStore(str(tmp_path))
    assert store.directories(str(tmp_path)) == ["folder"]
    with pytest.raises(NotADirectoryError):
        store.delete_empty(f"{tmp_path}/link")


def test_links_are_followed_and_a_dangling_one_is_an_error(vault, tmp_path):
    (tmp_path / "volume").mkdir()
    (tmp_path / "volume" / "0").write_bytes(b"rows")
    (tmp_path / "vault" / "images").mkdir(parents=True)
    (tmp_path / "vault" / "images" / "one").symlink_to(tmp_path / "volume")
    assert vault.names("images") == [("images/one/0", 4)]
    (tmp_path / "volume").rename(tmp_path / "away")
    with pytest.raises(VaultUnavailable, match="one is a dangling symbolic link"):
        vault.names("images")


@pytest.mark.slow
def test_sftp_listing_without_attributes_is_completed_by_stat(far, tmp_path, monkeypatch):
    for name in ("images/a", "images/goes", "images/one/0"):
        far.put_stored(name, b"rows")
    listed = asyncssh.SFTPClient.readdir

    async def names_only(sftp, folder):
        names = sorted(entry.filename for entry in await listed(sftp, folder))
        (tmp_path / "vault" / "images" / "goes").unlink(missing_ok=True)
        return [asyncssh.SFTPName(name) for name in names]

    monkeypatch.setattr(asyncssh.SFTPClient, "readdir", names_only)
    assert far.names("images") == [("images/one/0", 4)] and far.files("images") == ["images/a", "images/one/0"]


@pytest.mark.slow
def test_sftp_without_fsync_is_accepted_but_a_failed_fsync_is_not(far, sftp, tmp_path):
    sftp.refuses = {"fsync": asyncssh.SFTPOpUnsupported("no such extension")}
    far.put_stored("log/a", b"entries")
    sftp.refuses = {"fsync": asyncssh.SFTPFailure("Input/output error"), "remove": asyncssh.SFTPFailure("nor that")}
    with pytest.raises(VaultUnavailable, match="Input/output error"):
        far.put_stored("log/b", b"entries")
    sftp.refuses = {}
    assert far.names("log") == [("log/a", 7)] and far.sweep("log") == 1


def test_missing_sftp_package_is_named(sftp, options, monkeypatch):
    monkeypatch.setattr(factory, "find_spec", lambda name: None)
    with pytest.raises(BadSetting, match=r"^Vaults on SFTP servers need the package sshfs"):
        OfflineVault(sftp.url("/vault"), options)


@pytest.mark.parametrize("protocol", ["place", ("place", "memory")])
def test_each_open_reconnects_and_renames_unless_writes_are_atomic(protocol):
    calls = []

    class Place(MemoryFileSystem):
        store, pseudo_dirs = {}, [""]

        def __init__(self, **options):
            super().__init__()
            calls.append(options)

        @classmethod
        def _strip_protocol(cls, path):
            return super()._strip_protocol(path.removeprefix("place:/"))

        def mv(self, *paths):
            calls.append("rename")
            super().mv(*paths)

    Place.protocol = protocol
    fsspec.register_implementation("place", Place, clobber=True)
    for name in "ab":
        store, root = open_store("place://vault/", {"user": "ann"})
        store.write(f"{root}/log/{name}", b"rows", sync_directory=True)
    assert calls == [{"user": "ann"}, *["rename"] * (protocol == "place")] * 2
    assert sorted(store.files(root)) == [("/vault/log/a", 4), ("/vault/log/b", 4)]


@pytest.mark.parametrize("lists_at_once", [False, True])
def test_file_system_with_directories_and_cached_listings(tmp_path, lists_at_once):
    """Its client creates no directories, and raises its own errors for missing files."""

    class Place(LocalFileSystem):
        cachable, kept = False, {}

        def ls(self, path, **options):
            return self.kept.get(path) or self.kept.setdefault(path, super().ls(path, **options))

        def invalidate_cache(self, path=None):
            self.kept.clear()

        def mv(self, part, path):
            Path(part).rename(path)

        def rm_file(self, path):
            if not Path(path).exists():
                raise OSError("550 no such file")
            super().rm_file(path)

    if lists_at_once:
        Place.find = lambda self, path, detail: {one["name"]: one for one in self.ls(path, detail=True)}
    store, log = FsspecStore(Place(), is_atomic=False), f"{tmp_path}/log"
    assert store.files(log) == []
    store.write(f"{log}/a", b"", sync_directory=True)
    assert store.files(log) == [(f"{log}/a", 0)]
    store.write(f"{log}/b", b"rows", sync_directory=True)
    assert [store.size(path) for path in (log, f"{log}/a", f"{log}/b", f"{log}/c")] == [None, 0, 4, None]
    for _ in range(2):
        store.delete(f"{log}/a")
    assert store.files(log) == [(f"{log}/b", 4)]


def test_first_error_is_raised_if_cleanup_fails_too():
    class Place(MemoryFileSystem):
        store, cachable = {}, False

        def mv(self, *paths):
            raise NO_SPACE

        def rm_file(self, path):
            raise ConnectionResetError

    with pytest.raises(OSError, match="No space left"):
        FsspecStore(Place(), is_atomic=False).write("/vault/log/a", b"entries", sync_directory=True)


@pytest.mark.parametrize("has_own_find", [False, True])
def test_async_file_system_uses_find_only_if_native(has_own_find):
    """fsspec's default would treat a directory that fails to list as empty."""

    class Place(AsyncFileSystem):
        cachable = False

        async def _ls(self, path, detail=True, **options):
            raise OSError(errno.EIO, "Input/output error")

    async def find(self, path, **options):
        return {f"{path}/one/0": {"size": 4}}

    if has_own_find:
        Place._find = find
        assert FsspecStore(Place(), is_atomic=True).files("images") == [("images/one/0", 4)]
    else:
        with pytest.raises(OSError, match="Input/output"):
            FsspecStore(Place(), is_atomic=True).files("images")


def test_sftp_client_options_are_passed_on(sftp, options, tmp_path):
    latin = OfflineVault(sftp.url(f"{tmp_path}/ä"), {**options, "sftp_client_kwargs": {"path_encoding": "latin-1"}})
    latin.put_stored("log/a", b"")
    assert os.fsdecode(b"\xe4") in [path.name for path in tmp_path.iterdir()]
