"""The options that name a vault or a recovery target, and opening a vault in the command's own process."""

import signal
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from rewinddb.backup.vaults.format.locations import directory_url
from rewinddb.backup.vaults.format.plan import LATEST
from rewinddb.backup.vaults.format.vault import LABEL, DamagedLabel, Vault
from rewinddb.backup.vaults.format.vault_contents import IMAGES
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget, parse_recovery_target
from rewinddb.backup.vaults.planning.vault_time import log_end_ms
from rewinddb.cli.admin_client import POLL_INTERVAL_S, AdminClient
from rewinddb.cli.click_classes import VAULT, PathArgument, SectionOption
from rewinddb.cli.options import combine
from rewinddb.cli.output import print_message
from rewinddb.cli.system_tables import VAULTS
from rewinddb.cli.vault_listing import format_state
from rewinddb.dump.driver_client import ConnectionParams, PermissionDenied
from rewinddb.model.errors import BadSetting, ToolFailed, UnfitArchive
from rewinddb.model.selection import parse_name
from rewinddb.model.text.escaping import escape_line

if TYPE_CHECKING:
    from rewinddb.backup.vaults.format.access import VaultAccess, VaultRef
    from rewinddb.cli.rows import VaultRow

ARCHIVING_STATES: Final = ("ok", "starting", "awaiting backup")  # the vault will soon have the latest changes
ARCHIVE_TIMEOUT_S: Final = 10.0

_FILE: Final = PathArgument(exists=True, dir_okay=False, path_type=Path)
_option = partial(click.option, cls=SectionOption, section=VAULT)
vault_options = combine(
    _option(
        "--vault", is_eager=True, metavar="NAME|URL", help="One of the server's vaults by name, or any vault by URL."
    ),
    _option("--vault-key", type=_FILE, help="With a URL: the vault's key file."),
    _option("--vault-passphrase-file", type=_FILE, help="With a URL: file with the vault's passphrase."),
    _option("--vault-options", type=_FILE, help="With a URL: JSON file with storage options."),
)
image_option = click.option(
    "--image", metavar="NAME", help="Start from this base backup. [the latest one before the target]"
)


class OpenedVault(NamedTuple):
    """For `notes`, which have been printed, `passed` and `is_holder`, see `ResolvedUrl`."""

    vault: Vault
    access: VaultAccess
    notes: tuple[str, ...] = ()
    passed: tuple[str, ...] = ()
    is_holder: bool = False

    @property
    def ref(self) -> VaultRef:
        from rewinddb.backup.vaults.format.access import VaultRef

        return VaultRef(self.access, successors=self.vault.successors)


@dataclass(frozen=True)
class VaultArguments:
    """The values of `vault_options`. `vault` is the name of one of the server's vaults, a URL, or None."""

    vault: str | None
    key: Path | None
    passphrase_file: Path | None
    options: Path | None

    @classmethod
    def pop_from(cls, flags: dict[str, Any]) -> VaultArguments:
        names = ("vault", "vault_key", "vault_passphrase_file", "vault_options")
        return cls(*(flags.pop(name) for name in names))

    @property
    def is_url(self) -> bool:
        return self.vault is not None and "/" in self.vault  # names have no slash

    @property
    def is_given(self) -> bool:
        return any(one is not None for one in (self.vault, self.key, self.passphrase_file, self.options))

    def access(self) -> VaultAccess:
        """Returns the settings of a vault given by URL. Raises BadSetting for a name."""
        from rewinddb.backup.vaults.format.access import access_for_url

        if self.vault is None or not self.is_url:
            raise BadSetting(
                "--vault must be the URL of a vault here, such as file:///var/backups/rewinddb.",
                "`rewinddb vault list` shows the URLs of a server's vaults.",
            )
        url = self.vault if "://" in self.vault else directory_url(self.vault)
        files = (self.key, self.passphrase_file, self.options)
        return access_for_url(url, *("" if file is None else str(file.absolute()) for file in files))

    def open(self, target: str = LATEST, image: str | None = None) -> OpenedVault:
        """Opens the cluster to which a URL leads for a recovery target, or for the base backup `image`.

        Raises BadSetting, VaultUnavailable, AmbiguousCluster, or UnfitArchive if there is no vault.
        """
        from rewinddb.backup.vaults.planning.url_resolution import resolve_url

        resolved = resolve_url(self.access(), parse_recovery_target(target, now_ms()), image, now_ms())
        for note in resolved.notes:
            print_message(f"Warning: {escape_line(note)}")
        vault = _open(resolved.access)
        vault.successors = resolved.successors
        return OpenedVault(vault, resolved.access, resolved.notes, resolved.passed, resolved.is_holder)

    def open_for(self, target: str, server: ConnectionParams, image: str | None = None) -> OpenedVault | None:
        """Decides where a command reads the past: None means on `server`, or else from this vault in its own process.

        A vault of `server` may be given by name, and is then opened once it has reached the recovery target. The files
        and environment variables that its settings name must exist on this machine too.
        """
        from rewinddb.backup.vaults.format.access import parse_access

        if self.vault is None:
            return None
        if self.is_url:
            return self.open(target, image)
        with AdminClient(server) as client:
            try:
                access = parse_access(_wait_for_vault(client, self.vault, parse_recovery_target(target, now_ms())))
            except PermissionDenied as error:
                error.hint = "A vault's name needs `read` on `rethinkdb.vaults`. Give its URL, or leave out --vault."
                raise
        return OpenedVault(_open(access), access)


def _open(access: VaultAccess) -> Vault:
    from rewinddb.backup.vaults.format.access import open_vault

    vault = open_vault(access)
    if not vault.traits.is_local and threading.current_thread() is threading.main_thread():
        _end_retries_on_interrupt()
    try:
        problem = "" if vault.label() is not None else f"{LABEL} in {vault.url} is missing."
    except DamagedLabel as error:
        problem = error.message
    if problem and not vault.names(IMAGES):
        raise UnfitArchive(f"There is no vault at {vault.url}.", "Check the URL; a vault contains a file vault.json.")
    if problem:
        click.echo(f"Warning: {problem} Its backups are used anyway.", err=True)
    return vault


@cache
def _end_retries_on_interrupt() -> None:
    """Lets an interrupted command exit although its threads are waiting for a busy store."""
    from rewinddb.backup.stores.connection import interrupted

    def interrupt(handler: Callable[..., object], *arguments: object) -> None:
        interrupted.set()
        handler(*arguments)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if callable(handler := signal.getsignal(number)):
            signal.signal(number, partial(interrupt, handler))


def _wait_for_vault(client: AdminClient, name: str, target: RecoveryTarget) -> VaultRow:
    """Returns a vault's row once it has all changes up to now. Raises ToolFailed rather than restore an older state."""
    if target.index is not None or target.time_ms is not None or target.image is not None:
        return client.row_by_name(VAULTS, name)  # planning the restore checks that the vault has such a target
    started_s = time.monotonic()
    while True:
        row = client.row_by_name(VAULTS, name)
        waited_s = time.monotonic() - started_s
        if row["gap"] is not None and row["gap"] <= waited_s:
            return row
        if row["state"] not in ARCHIVING_STATES or waited_s > ARCHIVE_TIMEOUT_S:
            break
        time.sleep(POLL_INTERVAL_S)
    missing = "some changes" if row["gap"] is None else f"the changes of the last {row['gap']:.0f} seconds"
    index = row["shipped_index"]
    raise ToolFailed(
        f"The vault {name} ({format_state(row)}) lacks {missing}, so {target.text!r} cannot be restored from it.",
        f"Let the vault catch up (`rewinddb vault resume {name}` if it is paused), or restore into the running server."
        + ("" if index is None else f" The latest target in the vault is `--to index:{index}`."),
    )


def split_names(names: Sequence[str]) -> dict[str, list[str]]:
    """Converts DB and DB.TABLE arguments to a job's `databases` and `tables` fields. Raises BadSetting."""
    parsed = [parse_name(name) for name in names]
    return {
        "databases": [name.database for name in parsed if name.table is None],
        "tables": [str(name) for name in parsed if name.table is not None],
    }


def parse_target_in_vault(vault: Vault, text: str) -> RecoveryTarget:
    """Parses a recovery target. A relative time counts back from the latest time in the vault."""
    target = parse_recovery_target(text, now_ms())
    return parse_recovery_target(text, log_end_ms(vault) or now_ms()) if target.is_relative else target


def now_ms() -> int:
    return time.time_ns() // 1_000_000
