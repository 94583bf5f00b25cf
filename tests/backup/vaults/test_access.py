"""What a vault's row may say, and whether the place that it leads to is the vault that it was."""

import os

import pytest

from rewinddb.backup.vaults.access import (
    FILE_FIELDS,
    VaultAccess,
    VaultMissing,
    access_for_url,
    check_still_mounted,
    file_fingerprints,
    find_secret,
    open_job_vault,
    open_vault,
    parse_access,
    prepare_for_writing,
    stored_access,
)
from rewinddb.backup.vaults.vault import Vault
from rewinddb.model.errors import BadSetting
from tests.backup.vault_kit import CLUSTER, new_vault

ROW = {"name": "a", "url": "memory://small"}


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"name": None}, "it has no `name`"),
        ({"url": None}, "it has no `url`"),
        *(({"name": name}, "cannot be a vault's name") for name in (5, "", "-a", "a/b", "a\n", "a" * 65)),
        ({"url": "s3"}, "is not the URL of a vault"),
        *(({"url": url}, "must not hold a password") for url in ("ssh://ann:secret@host/x", "ssh://ann:@host/x")),
        *(({"level": level}, "`level` is a whole number") for level in (-1, 20, 2.5, "3", True, [])),
        ({"key_file": "/a", "passphrase_file": "/b"}, "either a `key_file` or a `passphrase_file`"),
        *(({"environment": given}, "`environment` is an object") for given in (["A"], "A", {"a": "A", "b": 1})),
        ({"options": "anon"}, "`options` is an object"),
        *(
            ({"options": {"anon": True, option: "x"}}, f"`{option}` looks like a secret")
            for option in ("key", "Password", "client_secret", "sas_token", "passphrase", "credentials")
        ),
    ],
)
def test_a_row_that_cannot_be_is_refused_with_the_reason(fields, why):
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
def test_a_row_that_can_be_is_taken_as_it_is(fields):
    access = parse_access({"key_file": None, "retention": {}, **ROW, **fields})
    assert access.as_plain() == {**VaultAccess(**ROW).as_plain(), **fields}
    assert stored_access(access.as_plain()) == access


def test_a_vault_is_opened_as_its_row_says():
    assert open_vault(parse_access({**ROW, "level": 7})).level == 7
    access = access_for_url("memory://small", key_file="/k", options_file="/o")
    assert (access.key_file, access.passphrase_file, access.options_file) == ("/k", "", "/o")
    assert access_for_url("memory://small", passphrase_file="/p").passphrase_file == "/p"


@pytest.mark.parametrize("field", FILE_FIELDS)
def test_each_file_of_a_vault_is_watched(tmp_path, field):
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
def test_a_job_gets_a_vault_only_if_it_is_the_one_that_it_means(owner, fields, why):
    vault = new_vault()
    vault.delete("vault.json")
    if owner:
        vault.claim(owner, 1)
    if why is None:
        assert open_job_vault({"vault": ROW, **fields}).label() == vault.label()
    else:
        with pytest.raises(VaultMissing, match=f"^The vault memory://small {why}"):
            open_job_vault({"vault": ROW, **fields})


def test_who_asks_for_no_cluster_gets_a_vault_whose_label_is_damaged():
    """That is the way to what it still holds."""
    vault = new_vault()
    vault.delete("vault.json")
    vault.put_stored("vault.json", b"")
    assert open_job_vault({"vault": ROW}).url == vault.url


def test_a_new_vault_is_claimed_once():
    new_vault().delete("vault.json")
    vault = Vault(ROW["url"])
    prepare_for_writing(vault, CLUSTER, False, 77)
    label = vault.label()
    assert label == {"format": 1, "id": label["id"], "cluster_id": CLUSTER, "created_ms": 77}
    prepare_for_writing(vault, CLUSTER, False, 78)
    assert vault.label() == label


@pytest.mark.parametrize("befell", ["gone before", "gone meanwhile", "another one"])
def test_work_counts_only_if_the_vault_was_there_from_its_beginning_to_its_end(befell):
    vault = new_vault()
    with check_still_mounted(vault):
        pass
    if befell == "gone before":
        vault.delete("vault.json")
    with pytest.raises(VaultMissing), check_still_mounted(vault):
        vault.delete("vault.json")
        if befell == "another one":
            vault.claim(CLUSTER, 1)


def test_a_stored_vault_with_a_nested_secret_still_opens():
    stored = {"name": "v", "url": "abfs://c/v", "options": {"account_key": "x"}}
    assert stored_access(stored).options == {"account_key": "x"}
    assert find_secret(stored) == "options.account_key"


def test_ordinary_options_are_not_taken_for_secrets():
    options = {
        "account_name": "a",
        "client_keys": ["/a"],
        "config_kwargs": {"signature_version": "s3v4"},
        "client_kwargs": {"endpoint_url": "http://s3:9000/a@b"},
        "s3_additional_kwargs": {"SSEKMSKeyId": "arn:aws:kms:x"},
    }
    assert find_secret({"url": "ssh://ann@host:22/v", "options": options}) == ""
