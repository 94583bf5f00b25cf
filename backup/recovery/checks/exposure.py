"""Finds the objects of an encrypted vault whose rows can be read without its key, while a verification reads them."""

from rewinddb.backup.vaults.format.sealing import MAGIC, MIN_OBJECT_BYTES
from rewinddb.backup.vaults.format.vault_contents import LOG, image_of
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.text.formatting import plural


class ExposureWatch(WritableVault):
    """The same vault, which remembers the unencrypted base backups and segments that are read from it."""

    def __init__(self, vault: WritableVault) -> None:
        super().__init__(vault, vault.permit)
        self._source = vault
        self._images: set[str] = set()
        self._segments: set[str] = set()

    def _fetch(self, name: str) -> bytes:
        stored = self._source.get_stored(name)
        if stored.startswith(MAGIC) and len(stored) >= MIN_OBJECT_BYTES and not self.accepts(stored):
            if image := image_of(name):
                self._images.add(image)
            elif name.startswith(f"{LOG}/"):
                self._segments.add(name)
        return stored

    def notes(self) -> list[str]:
        kinds = {"base backup": self._images, "log segment": self._segments}
        return [
            f"not encrypted, and so readable without the key: {plural(len(names), kind)}, up to {max(names)}; "
            "`rewinddb vault sync` into a new vault with the same key makes an encrypted copy"
            for kind, names in kinds.items()
            if names
        ]
