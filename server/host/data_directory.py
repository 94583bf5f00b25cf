"""The data directory: its layout, its exclusive lock and the server's persistent identity.

The lock is held for the lifetime of the process, and the kernel releases it even after `kill -9`. What root writes
here belongs to the directory's owner once the directory is closed.

    lock            locked with flock; contains the process ID
    identity.json   format, server and cluster IDs, creation time, secrets; readable only by the owner
    migrations      how many migrations the directory has had (app/upgrades)
    converted.json  only after a conversion: the state of RethinkDB's files (migration/directories)
    log_file        the server log of a daemon that has no other destination
    log/            the write-ahead log (wal); may be a link to another disk
    rows/           applied rows and indexes (storage), until a snapshot from another server replaces them
    rows.current    after that, the name of the current rows directory
    snapshots/      snapshots sent to or received from other servers (server/cluster/snapshots)
    damage.json, scrub.json, damaged/   findings, and the files that were replaced (server/integrity/records)
    staging*/       a restore from `bootstrap.vault` in progress
    superseded-*/   a whole data directory that was set aside in a recovery; never deleted by the server
    incoming/, outgoing/   exist only while the contents are exchanged; the next start completes the exchange
"""

import fcntl
import json
import os
import re
import secrets
import shutil
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from typing import Any
from uuid import uuid4

from rewinddb.model.errors import Corrupt, DiskFull, FolderGone, FolderInUse
from rewinddb.operating_system.os_calls import sync_path, write_atomically
from rewinddb.operating_system.ownership import other_owner
from rewinddb.operating_system.paths import descendants, entries, exists, is_dir, is_file, is_symlink
from rewinddb.operating_system.publishing import LOST_AND_FOUND
from rewinddb.server.host.leftovers import DAMAGED_DIR, SNAPSHOTS_DIR
from rewinddb.server.host.rethinkdb_files import LOG_FILE, is_rethinkdb_directory

FORMAT = 1
FIRST_MEMBER = 1
SECRET_BYTES = 32
PID_BYTES = 16
READER_EXIT_TIMEOUT_S = 5.0  # how long to wait for the readers of a killed server to exit
LOCK_POLL_INTERVAL_S = 0.01
STAGING = "staging"
RESTORING_SUFFIX = ".restoring"  # of a data directory that a restore has not completed
_INCOMING = "incoming"
_OUTGOING = "outgoing"
_SUPERSEDED = "superseded-"
_ROWS = "rows"
_CURRENT = "rows.current"
_REQUESTED_NAME = "asked_name"
_PEERS = "peers.json"
_ALERTS = "alerts.json"
REPAIRING = "rows-repairing"
_ROWS_NAME = re.compile(rf"{_ROWS}(-\d+-[0-9a-f]{{8}})?|{REPAIRING}")
_DATA_NAMES = ("lock", "identity.json", "log", _CURRENT, SNAPSHOTS_DIR, "checkpoints", "damage.json", DAMAGED_DIR)


@dataclass(frozen=True, slots=True)
class Identity:
    """The contents of identity.json.

    Attributes:
        server_id, cluster_id: UUIDs.
        created: ISO 8601, in UTC.
        login_secret: Hex. Derives the salts of unknown users, so that they are the same at each login.
        cluster_secret: Hex. Authenticates the members of a cluster to each other.
        is_begun: This member has participated in its cluster, so an empty log means that it was lost.
        name: The server's name in the cluster.
        peers: The other members' addresses, by member ID, when this server joined.
        alone_in: The `number` of the directory that was made its own cluster. A mismatch reveals a copy.
        is_separating: It is becoming its own cluster, and its data does not reflect that yet.
        doubt: The reason why it must not serve yet, if any.
    """

    format: int
    server_id: str
    cluster_id: str
    created: str
    login_secret: str = field(repr=False)
    member_id: int = FIRST_MEMBER
    cluster_secret: str = field(default="", repr=False)
    is_begun: bool = False
    name: str = ""
    peers: dict[str, str] = field(default_factory=dict)
    alone_in: int = 0
    is_separating: bool = False
    doubt: str = ""


class DataDirectory:
    """An open and locked data directory. `is_new` says whether it was just initialized.

    `own_files` are the server's log and PID files, which may be in it without being data. A child process that inherits
    the descriptor `lock` holds the lock for as long as it lives.
    """

    def __init__(self, path: Path, own_files: Collection[Path] = ()) -> None:
        self.path = path.absolute()
        self._not_data = _names_without_data(path, own_files)
        with self._reporting_os_errors():
            self._owner = other_owner(self.path)
            self._created = [one for one in (self.path, *self.path.parents) if not exists(one)][-1:]
            self.path.mkdir(parents=True, exist_ok=True, mode=0o700)
            self._found = self._entry_times() if self._owner else set()
            if not exists(self.path / "identity.json"):
                refuse_foreign_files(self.path, own_files)  # before creating any file there
            self.lock = self._take_lock()
        self._open()

    def _open(self) -> None:
        with self._reporting_os_errors():
            self._finish_exchange()
            self.is_new = not exists(self.path / "identity.json")
            if self.is_new:
                self._write_identity(self._new_identity())
            self._rows_name = self._read_current()
            for name in ("log", self._rows_name):
                (self.path / name).mkdir(exist_ok=True, mode=0o700)
        self.identity = self._read_identity()

    @contextmanager
    def _reporting_os_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            reason = f"{error.strerror} ({error.filename})" if error.filename else error.strerror or error
            raise DiskFull(
                f"Cannot use the data directory {self.path}: {reason}.", "It must be writable and have space."
            ) from error

    def adopt_staged(self) -> None:
        """Replaces the contents of this directory, which has no data, by the data directory in STAGING.

        The directory itself may be a mount point, so it cannot be exchanged by one rename.
        """
        with self._reporting_os_errors():
            (self.path / STAGING).rename(self.path / _INCOMING)
        self._open()
        self.confirm()

    def set_aside(self) -> Path:
        """Moves all data into a subdirectory, which is returned, and leaves the directory of a new server."""
        superseded = self.path / f"{_SUPERSEDED}{self.identity.server_id[:8]}"
        with self._reporting_os_errors():
            (self.path / _OUTGOING / superseded.name).mkdir(parents=True, mode=0o700)
        self._open()
        return superseded

    def _finish_exchange(self) -> None:
        """Completes `adopt_staged` or `set_aside`, wherever it was interrupted."""
        incoming, outgoing = self.path / _INCOMING, self.path / _OUTGOING
        if exists(incoming):
            sync_path(self.path)
            (incoming / "lock").unlink(missing_ok=True)
            for entry in list(incoming.iterdir()):
                _move_in(entry, self.path / entry.name)
            incoming.rmdir()
            sync_path(self.path)
        if exists(outgoing):
            sync_path(outgoing)
            sync_path(self.path)
            for superseded in list(outgoing.iterdir()):
                for entry in list(self.path.iterdir()):
                    if entry.name not in (_OUTGOING, *self._not_data) and not entry.name.startswith(_SUPERSEDED):
                        entry.rename(superseded / entry.name)
                sync_path(superseded)
                superseded.rename(self.path / superseded.name)
            outgoing.rmdir()
            sync_path(self.path)

    @cached_property
    def log(self) -> Path:
        return self.path / "log"

    @property
    def rows(self) -> Path:
        return self.path / self._rows_name

    def scratch(self) -> Path:
        """Returns the directory for temporary links, from which a start deletes `made-*`. Raises OSError."""
        (path := self.path / SNAPSHOTS_DIR).mkdir(exist_ok=True, mode=0o700)
        return path

    def new_rows(self, log_index: int) -> Path:
        """Returns an unused path for a rows directory."""
        return self.path / f"{_ROWS}-{log_index}-{secrets.token_hex(4)}"

    def rows_directories(self) -> list[Path]:
        """Lists the rows directories that a server or a repair has made, but not an operator's copies of them."""
        return [one for one in self.path.iterdir() if _ROWS_NAME.fullmatch(one.name) and is_dir(one)]

    def use_rows(self, name: str) -> None:
        """Durably makes the subdirectory `name` the current rows directory."""
        self.give_to_owner()
        self.replace_file(_CURRENT, f"{name}\n")
        self._rows_name = name

    def restore_rows_name(self) -> bool:
        """Rewrites the file that names the rows directory if it is damaged or lost, and returns whether it was."""
        if is_wrong := self._stored_rows_name() != self._rows_name:
            self.use_rows(self._rows_name)
        return is_wrong

    def restore_identity(self) -> bool:
        """Rewrites identity.json if it is damaged or lost, and returns whether it was."""
        with suppress(Corrupt):
            if self._read_identity() == self.identity:
                return False
        self._write_identity(self.identity)
        return True

    def begun(self) -> None:
        """Records that this member has participated in its cluster."""
        if not self.identity.is_begun:
            self._update_identity(is_begun=True)

    def join(self, cluster_id: str, member_id: int, name: str, cluster_secret: bytes, peers: Mapping[int, str]) -> None:
        """Gives this empty directory the identity of a new member of a cluster."""
        known = {str(member): address for member, address in peers.items()}
        secret = cluster_secret.hex()
        ids = {"cluster_id": cluster_id, "member_id": member_id, "cluster_secret": secret}
        self._update_identity(**ids, name=name, peers=known, doubt="")

    @property
    def number(self) -> int:
        """The inode number of the lock file, which distinguishes this directory from a copy."""
        return os.fstat(self.lock).st_ino

    @property
    def is_own_cluster(self) -> bool:
        """Whether this directory, and not one that it was copied from, was made its own cluster."""
        return self.identity.alone_in == self.number

    def confirm(self) -> None:
        """Records that this directory is its own cluster, and clears `doubt`."""
        if not self.is_own_cluster or self.identity.doubt:
            self._update_identity(alone_in=self.number, doubt="")

    def store_requested_name(self, name: str) -> None:
        """Stores the name that the server was started with, once the cluster has accepted it."""
        self.replace_file(_REQUESTED_NAME, name)

    @property
    def requested_name(self) -> str:
        """The last name that the server was started with."""
        return self._read_file(_REQUESTED_NAME)

    def store_peer_state(self, text: str) -> None:
        """Stores the state of discovery between this server and the others in `cluster.peers`."""
        self.replace_file(_PEERS, text)

    @property
    def peer_state(self) -> str:
        """What `store_peer_state` stored last."""
        return self._read_file(_PEERS)

    def store_alert_state(self, text: str) -> None:
        """Stores the alerts that this server has sent, and could not record in the log."""
        self.replace_file(_ALERTS, text)

    @property
    def alert_state(self) -> str:
        """What `store_alert_state` stored last."""
        return self._read_file(_ALERTS)

    @property
    def has_cluster(self) -> bool:
        """Whether this directory belongs to a cluster, or its log was ever written."""
        identity = self.identity
        return identity.is_begun or bool(identity.peers) or self.is_own_cluster or any(self.log.iterdir())

    def _read_file(self, name: str) -> str:
        path = self.path / name
        return path.read_text(encoding="utf-8") if exists(path) else ""

    def refuse(self, doubt: str) -> None:
        """Records why the server must not serve until the operator intervenes."""
        self._update_identity(doubt=doubt)

    def rename_server(self, name: str) -> None:
        """Sets the name under which this server founds its cluster."""
        self._update_identity(name=name)

    def separate(self, name: str = "") -> None:
        """Gives this directory the identity of a new single-member cluster. `name` is the server's name there."""
        ids = {"server_id": str(uuid4()), "cluster_id": str(uuid4()), "cluster_secret": os.urandom(SECRET_BYTES).hex()}
        self._update_identity(**ids, name=name, peers={}, alone_in=self.number, is_separating=True, doubt="")

    def use_cluster_id(self, cluster_id: str) -> None:
        """Gives a new directory the ID under which its cluster was announced in advance."""
        self._update_identity(cluster_id=cluster_id)

    def separated(self) -> None:
        """Records that the data now belongs to the new cluster as well."""
        self._update_identity(is_separating=False)

    def check(self) -> None:
        """Raises FolderGone if the path no longer leads to this directory, where writes would then be lost."""
        try:
            is_same = os.path.samestat(os.fstat(self.lock), os.stat(f"{self.path}/lock"))  # noqa: PTH116 (often)
        except FileNotFoundError:
            is_same = exists(self.path / "identity.json")
        if not is_same:
            raise FolderGone(
                f"The data directory {self.path} is gone: its volume was unmounted, or it was moved or removed.",
                "Restore it, then restart the server.",
            )

    def close(self) -> None:
        """Releases the lock."""
        self.give_to_owner()
        os.close(self.lock)

    def give_to_owner(self) -> None:
        """Gives the directory's owner what root has written, also in an earlier command that was killed."""
        if self._owner is None or not exists(self.path):
            return
        changed = (path for path, _ in self._entry_times() - self._found)
        paths = {*changed, *self.rows_directories(), *(self.path / name for name in _DATA_NAMES)}
        if is_symlink(self.log) and is_dir(log := self.log.resolve()) and log.stat().st_uid == self._owner.user_id:
            paths.update(path for path in log.iterdir() if is_file(path))
        self._owner.take(self._created or paths)

    def _entry_times(self) -> set[tuple[Path, int]]:
        """Returns each entry with the time of its last change."""
        found = set()
        for path in self.path.iterdir():
            with suppress(FileNotFoundError):
                found.add((path, path.lstat().st_ctime_ns))
        return found

    def _take_lock(self) -> int:
        lock = os.open(self.path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        until_s = time.monotonic() + READER_EXIT_TIMEOUT_S
        while not _lock_file(lock):
            holder = os.pread(lock, 32, 0).decode("ascii", "replace").strip()
            if _has_exited(holder) and time.monotonic() < until_s:  # its readers are about to exit too
                time.sleep(LOCK_POLL_INTERVAL_S)
                continue
            os.close(lock)
            raise FolderInUse(
                f"The data directory {self.path} is in use by process {holder or 'unknown'}.",
                "Stop that server, or give this one its own directory with --data-dir.",
            )
        # overwrite in place, which works on a full disk
        os.pwrite(lock, f"{os.getpid()}\n".encode().rjust(PID_BYTES), 0)
        return lock

    def _new_identity(self) -> Identity:
        created = datetime.now(UTC).isoformat(timespec="seconds")
        login_secret, cluster_secret = os.urandom(32).hex(), os.urandom(SECRET_BYTES).hex()
        return Identity(FORMAT, str(uuid4()), str(uuid4()), created, login_secret, FIRST_MEMBER, cluster_secret)

    def _update_identity(self, **changes: Any) -> None:
        self.identity = replace(self.identity, **changes)
        self._write_identity(self.identity)

    def _write_identity(self, identity: Identity) -> None:
        self.replace_file("identity.json", json.dumps(asdict(identity), indent=2))

    def replace_file(self, name: str, text: str) -> None:
        """Atomically and durably replaces a small file."""
        write_atomically(self.path / name, text.encode(), mode=0o600)
        if self._owner:
            self._owner.take([self.path / name])
        for directory in (self.path, self.path.parent):
            sync_path(directory)

    def _stored_rows_name(self) -> str:
        path = self.path / _CURRENT
        return path.read_text(encoding="utf-8", errors="replace").strip() if exists(path) else _ROWS

    def _read_current(self) -> str:
        """Returns the name of the rows directory. If its file is damaged or lost, a sole storage directory is taken."""
        name = self._stored_rows_name()
        if any(one.name == name and is_dir(one) for one in entries(self.path, f"{_ROWS}*")):
            return name
        databases = [one.name for one in self.rows_directories() if exists(one / "CURRENT")]
        return databases[0] if len(databases) == 1 else _ROWS

    def _read_identity(self) -> Identity:
        path = self.path / "identity.json"
        try:
            identity = Identity(**json.loads(path.read_text(encoding="utf-8")))
        except (OSError, ValueError, TypeError, AttributeError) as error:
            raise Corrupt(f"{path} cannot be read: {error}", "Restore it from a copy of this directory.") from error
        if identity.format != FORMAT:
            raise Corrupt(
                f"{path} says format {identity.format}; this version reads {FORMAT}.",
                "Start the version that wrote it.",
            )
        return identity


def _move_in(source: Path, target: Path) -> None:
    """Moves a file or directory over one without data. A directory on another disk stays, and receives the files."""
    if is_dir(target) and (is_symlink(target) or target.is_mount()):
        for path in list(source.iterdir()):
            if is_dir(path):
                shutil.copytree(path, target / path.name, dirs_exist_ok=True)
            else:
                shutil.copy(path, target)
        for path in (*descendants(source), source):
            sync_path(target / path.relative_to(source))
        shutil.rmtree(source)
        return
    if is_dir(target):
        shutil.rmtree(target)
    source.replace(target)


def _lock_file(fd: int) -> bool:
    """Tries to take the lock without blocking. Returns whether it succeeded."""
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _has_exited(process: str) -> bool:
    try:
        os.kill(int(process), 0)
    except ProcessLookupError:
        return True
    except ValueError, OSError:
        return False
    return False


def check_data_directory(path: Path, own_files: Collection[Path] = ()) -> None:
    """Raises what `DataDirectory` would raise for this path, and changes nothing."""
    path = path.absolute()
    ancestor = next(ancestor for ancestor in (path, *path.parents) if exists(ancestor))
    if not is_dir(ancestor) or not os.access(ancestor, os.W_OK | os.X_OK):
        raise DiskFull(f"Cannot use the data directory {path}.", f"{ancestor} must be a writable directory.")
    if ancestor != path:
        return
    if not exists(path / "identity.json"):
        refuse_foreign_files(path, own_files)
    if exists(path / "lock"):
        lock = os.open(path / "lock", os.O_RDWR | os.O_CLOEXEC)
        try:
            if not _lock_file(lock):
                raise FolderInUse(f"The data directory {path} is in use.")
        finally:
            os.close(lock)


def _names_without_data(path: Path, own_files: Collection[Path]) -> set[str]:
    root, files = path.resolve(), [file.parent.resolve() / file.name for file in own_files]
    inside = {file.relative_to(root).parts[0] for file in files if root in file.parents}
    return {"lock", LOST_AND_FOUND, LOG_FILE, *inside} - {"log", _ROWS}


def refuse_foreign_files(path: Path, own_files: Collection[Path]) -> None:
    """Raises Corrupt unless a directory without an identity may be initialized, or OSError."""
    known = {"log", _ROWS, "identity.json.new", "identity.json", *_names_without_data(path, own_files)}
    if is_dir(path / _OUTGOING) and exists(path / "lock"):
        return
    foreign = sorted(
        entry.name for entry in path.iterdir() if entry.name not in known and not entry.name.startswith(_SUPERSEDED)
    )
    if foreign and is_rethinkdb_directory(path):
        raise Corrupt(f"{path} is a RethinkDB data directory.", "`rewinddb serve` converts it; or use an empty one.")
    has_log = any((path / "log").iterdir()) if exists(path / "log") else False
    if foreign or has_log:
        found = foreign[0] if foreign else "log"
        raise Corrupt(
            f"{path} holds {found} but no identity.json, so it is not a RewindDB data directory.",
            "Use an empty directory, or restore identity.json from the directory that this one was copied from.",
        )
