"""The three cloud stores behave alike, on their emulators."""

import pytest
from gcp_storage_emulator import server as emulator

from integration.kit.stores import BUCKET, azure, gcs, s3  # noqa: F401
from rewinddb.backup.vaults.format.vault import NotInVault, VaultUnavailable
from tests.backup.vault_kit import OfflineVault


@pytest.fixture(
    params=[
        "s3",
        pytest.param("gcs", marks=pytest.mark.needs("gcs")),
        pytest.param("azure", marks=pytest.mark.needs("azure", "npm")),
    ]
)
def store(request):
    """The URL scheme and the options of a store that has an empty bucket."""
    options = request.getfixturevalue(request.param)
    if request.param == "s3":
        return "s3", options[0]
    if request.param == "gcs":
        return "gs", options
    from adlfs import AzureBlobFileSystem

    if not (client := AzureBlobFileSystem(**options)).exists(BUCKET):
        client.mkdir(BUCKET)
    return "abfss", options


def test_listings(store):
    scheme, options = store
    vault = OfflineVault(f"{scheme}://{BUCKET}/listed", options)
    assert vault.has_location() and vault.label() is None and vault.names("log") == vault.directories("log") == []
    for name in ("log/a", "log/b", "log/c", "logs/d", "clusters/one/log/a", "clusters/one/log/b", "clusters/two/x"):
        vault.put_stored(name, b"rows")
    assert vault.names("log") == [("log/a", 4), ("log/b", 4), ("log/c", 4)]
    assert vault.names_after("log/b") == vault.names_after("log/bb") == [("log/c", 4)]
    assert vault.directories("clusters") == ["one", "two"] and len(vault.names("clusters")) == 3
    vault.delete_many(["log/a", "log/none"])
    assert vault.names("log") == [("log/b", 4), ("log/c", 4)] and vault.get_stored("log/b") == b"rows"
    with pytest.raises(NotInVault):
        vault.get_stored("log/a")


@pytest.mark.extended
def test_objects_keep_any_last_byte(store):
    scheme, options = store
    vault = OfflineVault(f"{scheme}://{BUCKET}/endings", options)
    for content in (b"", b"\r\n", *(b"rows" + bytes([last]) for last in range(256))):
        vault.put_stored(f"log/a{content.hex()}", content)
        assert vault.get_stored(f"log/a{content.hex()}") == content


@pytest.mark.needs("gcs")
@pytest.mark.parametrize("store", ["gcs"], indirect=True)
def test_shortened_upload_fails(store, monkeypatch):
    read = emulator._read_data
    monkeypatch.setattr(emulator, "_read_data", lambda *request: (body := read(*request)) and body[:-1])
    with pytest.raises(VaultUnavailable, match="stored 3 of the 4 bytes"):
        OfflineVault(f"gs://{BUCKET}/shortened", store[1]).put_stored("log/a", b"rows")


def test_missing_bucket(store):
    scheme, options = store
    vault = OfflineVault(f"{scheme}://missing/vault", options)
    assert not vault.has_location() and vault.names("log") == vault.names_after("log/a") == []
