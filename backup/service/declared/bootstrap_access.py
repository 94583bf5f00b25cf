"""Opens `bootstrap.vault` in the same way for a recovery, a standby and a drill."""

from collections.abc import Callable, Sequence
from dataclasses import replace

from rewinddb.backup.vaults.format.access import VaultAccess, access_for_url, check_files, parse_access
from rewinddb.backup.vaults.format.locations import directory_url
from rewinddb.backup.vaults.planning.successors import base_url
from rewinddb.backup.vaults.planning.url_resolution import CLUSTER_CHOICE
from rewinddb.conf.settings import Backup, Bootstrap
from rewinddb.model.errors import BadSetting


def declared_vaults(settings: Backup) -> list[VaultAccess]:
    return list(map(parse_access, settings.vaults))


def bootstrap_url(settings: Bootstrap) -> str:
    """Validates the section, and returns its vault's absolute URL. Raises BadSetting."""
    if choice := CLUSTER_CHOICE.search(settings.vault):
        raise BadSetting(f"bootstrap.vault cannot end with {choice[0]}.", f"Use --bootstrap-cluster {choice[1]}.")
    url = settings.vault if "://" in settings.vault else directory_url(settings.vault)
    return access_for_url(url, settings.key_file, settings.passphrase_file, settings.options_file).url


def bootstrap_access(settings: Bootstrap, declared: Sequence[VaultAccess], say: Callable[[str], None]) -> VaultAccess:
    """Returns the settings for opening the bootstrap vault. Raises BadSetting.

    The key and the options default to those of the declared vault with that URL. A default that this machine lacks is
    left out, because an empty vault needs no key, and a standby may have credentials from its environment.
    """
    access = access_for_url(bootstrap_url(settings), settings.key_file, settings.passphrase_file, settings.options_file)

    def if_usable(completed: VaultAccess) -> VaultAccess:
        try:
            check_files(replace(completed, name=vault.name), with_variables=True)
        except BadSetting as error:
            say(f"Warning: bootstrap.vault is opened without a setting of backup.vaults. {error.message}")
            return access
        return completed

    for vault in (one for one in declared if base_url(one.url) == base_url(access.url)):
        if not access.is_encrypted:
            access = if_usable(replace(access, key_file=vault.key_file, passphrase_file=vault.passphrase_file))
        if not access.options_file:
            access = if_usable(
                replace(access, options_file=vault.options_file, options=vault.options, environment=vault.environment)
            )
    return access
