"""A store that stops answering is reported; a slow one that answers is waited for."""

import asyncio

import pytest
from fsspec.asyn import AsyncFileSystem

from rewinddb.backup.stores import deadlines
from rewinddb.backup.stores.azure import AzureStore
from rewinddb.backup.stores.google import GoogleStore
from rewinddb.backup.stores.s3 import S3Store
from rewinddb.backup.vaults.format.vault import MAX_TIMEOUTS, VaultUnavailable
from tests.backup.vault_kit import OfflineVault


class Cloud(AsyncFileSystem):
    """A client whose own timeouts do not fire."""

    protocol = "abfs"
    cachable = False
    kwargs = config_kwargs = None

    def __init__(self):
        super().__init__()
        self.is_frozen = False
        self.requests = self.probes = 0
        self.was_probed_often = asyncio.Event()

    async def _info(self, path):
        self.probes += 1
        if self.is_frozen:
            await asyncio.Event().wait()
        if self.probes >= 3:
            self.was_probed_often.set()
        raise FileNotFoundError(path)

    async def _cat_file(self, path):
        self.requests += 1
        await self.was_probed_often.wait()
        return b"content"

    async def _pipe_file(self, path, content):
        self.requests += 1
        await asyncio.Event().wait()


@pytest.fixture
def cloud(monkeypatch):
    cloud = Cloud()
    monkeypatch.setattr("fsspec.core.url_to_fs", lambda url, **options: (cloud, "container/vault"))
    for store in (AzureStore, GoogleStore, S3Store):
        monkeypatch.setattr(store, "open_client", lambda open_fs, options: open_fs(options))
    monkeypatch.setattr(deadlines, "PROBE_AFTER_S", 0.001)
    return cloud


def vault(scheme="abfs"):
    return OfflineVault(f"{scheme}://container/vault", retry_delays_s=(0, 0, 0))


@pytest.mark.parametrize("scheme", ["abfs", "abfss", "az", "gs", "gcs", "s3"])
def test_frozen_store_is_unavailable(cloud, monkeypatch, scheme):
    monkeypatch.setattr(deadlines, "PROBE_TIMEOUT_S", 0.01)
    cloud.is_frozen = True
    with pytest.raises(VaultUnavailable) as raised:
        vault(scheme).get_stored("object")
    assert isinstance(raised.value.__cause__, TimeoutError) and cloud.requests == MAX_TIMEOUTS


def test_long_read_continues_while_probes_are_answered(cloud):
    assert vault().get_stored("object") == b"content" and cloud.requests == 1


def test_write_ends_at_its_deadline_despite_answered_probes(cloud, monkeypatch):
    monkeypatch.setattr(deadlines, "WRITE_TIMEOUT_S", 0.02)
    monkeypatch.setattr(AzureStore, "size", lambda store, path: None)
    with pytest.raises(VaultUnavailable):
        vault().put_stored("object", b"x")
    assert cloud.requests == MAX_TIMEOUTS
