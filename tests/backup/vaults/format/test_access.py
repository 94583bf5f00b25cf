"""Validation of a vault's settings, and detection of a missing or foreign vault at its location."""

import os

import pytest

from rewinddb.backup.vaults.format.access import (
    FILE_FIELDS,
    VaultAccess,
    VaultMissing,
    VaultRef,
    access_for_url,
    check_still_mounted,
    file_fingerprints,
    find_secret,
    open_vault,
    parse_access,
    prepare_for_writing,
)
from rewinddb.model.errors import BadSetting
from tests.backup.vault_kit import CLUSTER, OfflineVault, new_vault

ROW = {"name": "a", "url": "memory://small"}


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"name": None}, "it has no `name`"),
        ({"url": None}, "it has no `url`"),
        *(({"name": name}, "not a valid vault name") for name in (5, "", "-a", "a/b", "a\n", "a" * 65)),
        ({"url": "s3"}, "is not the URL of a vault"),
        *(({"url": url}, "password") for url in ("ssh://ann:secret@host/x", "ssh://ann:@host/x")),
        *(({"level": level}, "`level` must be an integer") for level in (-1, 20, 2.5, "3", True, [])),
        ({"key_file": "/a", "passphrase_file": "/b"}, "`key_file` or a `passphrase_file`"),
        *(({"environment": given}, "`environment` must be an object") for given in (["A"], "A", {"a": "A", "b": 1})),
        ({"options": "anon"}, "`options` must be an object"),
        *(
            ({"options": {"anon": True, option: "x"}}, f"`{option}` looks like a secret")
            for option in ("key", "Password", "client_secret", "sas_token", "passphrase", "credentials")
        ),
    ],
)
def test_invalid_settings_are_rejected(fields, why):
    with pytest.raises(BadSetting) as refused:
        parse_access({**ROW, **fields})
    assert why in refused.value.message


@pytest.mark.parametrize(
    "fields",
    [
        {"name": "A-b_" + "9" * 60},
        {"level": 0},
        {"level": 19},
        {"url": "ssh://ann@host:22/a:b@c"},
        {"url": "ssh://host:22/x"},
        {"key_file": "/a", "options_file": "/b"},
        {"passphrase_file": "/a"},
        {"environment": {"secret": "A"}, "options": {"client_keys": ["/a"], "anon": True}},
    ],
)
def test_valid_settings_are_kept_as_given(fields):
    access = parse_access({"key_file": None, "retention": {}, **ROW, **fields})
    assert access.as_plain() == {**VaultAccess(**ROW).as_plain(), **fields}
    assert parse_access(access.as_plain()) == access


def test_vault_is_opened_with_its_settings():
    assert open_vault(parse_access({**ROW, "level": 7})).level == 7
    access = access_for_url("memory://small", key_file="/k", options_file="/o")
    assert (access.key_file, access.passphrase_file, access.options_file) == ("/k", "", "/o")
    assert access_for_url("memory://small", passphrase_file="/p").passphrase_file == "/p"


@pytest.mark.parametrize("field", FILE_FIELDS)
def test_fingerprints_cover_every_file(tmp_path, field):
    file = tmp_path / "file"
    access = parse_access({**ROW, field: str(file)})
    versions = [file_fingerprints(access)]
    for text, time_ns in (("a", 1), ("b", 2), ("bb", 2)):
        file.write_text(text)
        os.utime(file, ns=(time_ns, time_ns))
        versions.append(file_fingerprints(access))
    assert len({tuple(version) for version in versions}) == 4


@pytest.mark.parametrize(
    ("owner", "fields", "why"),
    [
        (None, {}, None),
        (None, {"is_known": False, "cluster_id": CLUSTER}, None),
        (None, {"is_known": True}, r"has lost its vault\.json"),
        (None, {"is_known": True, "cluster_id": CLUSTER}, r"has lost its vault\.json"),
        (CLUSTER, {"is_known": True, "cluster_id": CLUSTER}, None),
        ("other", {}, None),
        ("other", {"is_known": True}, None),
        ("other", {"cluster_id": CLUSTER}, "belongs to the cluster other, not to this one"),
        ("other", {"is_known": True, "cluster_id": CLUSTER}, "belongs to the cluster other, not to this one"),
    ],
)
def test_reference_opens_only_the_expected_vault(owner, fields, why):
    vault = new_vault()
    vault.delete("vault.json")
    if owner:
        vault.claim(owner, 1)
    if why is None:
        assert VaultRef(parse_access(ROW), **fields).open().label() == vault.label()
    else:
        with pytest.raises(VaultMissing, match=f"^The vault memory://small {why}"):
            VaultRef(parse_access(ROW), **fields).open()


def test_damaged_label_is_ignored_without_an_expected_cluster():
    """Its backups can then still be restored."""
    vault = new_vault()
    vault.delete("vault.json")
    vault.put_stored("vault.json", b"")
    assert VaultRef(parse_access(ROW)).open().url == vault.url


def test_new_vault_is_claimed_once():
    new_vault().delete("vault.json")
    vault = OfflineVault(ROW["url"])
    prepare_for_writing(vault, CLUSTER, is_known=False, time_ms=77)
    label = vault.label()
    assert label == {"format": 1, "id": label["id"], "cluster_id": CLUSTER, "created_ms": 77}
    prepare_for_writing(vault, CLUSTER, is_known=False, time_ms=78)
    assert vault.label() == label


@pytest.mark.parametrize("befell", ["gone before", "gone meanwhile", "another one"])
def test_work_fails_if_the_vault_disappears_meanwhile(befell):
    vault = new_vault()
    with check_still_mounted(vault):
        pass
    if befell == "gone before":
        vault.delete("vault.json")
    with pytest.raises(VaultMissing), check_still_mounted(vault):
        vault.delete("vault.json")
        if befell == "another one":
            vault.claim(CLUSTER, 1)


def test_stored_vault_with_a_nested_secret_still_opens():
    stored = {"name": "v", "url": "abfs://c/v", "options": {"account_key": "x"}}
    assert parse_access(stored).options == {"account_key": "x"}
    assert find_secret(stored) == "options.account_key"


def test_ordinary_options_are_not_mistaken_for_secrets():
    options = {
        "account_name": "a",
        "client_keys": ["/a"],
        "config_kwargs": {"signature_version": "s3v4"},
        "client_kwargs": {"endpoint_url": "http://s3:9000/a@b"},
        "s3_additional_kwargs": {"SSEKMSKeyId": "arn:aws:kms:x"},
    }
    assert find_secret({"url": "ssh://ann@host:22/v", "options": options}) == ""
