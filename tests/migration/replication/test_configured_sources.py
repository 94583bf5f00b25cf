"""Settings override only the fields of a source that they have changed since the last start."""

import pytest

from rewinddb.conf.settings import Source
from rewinddb.migration.replication.configured_sources import apply_settings, configured_sources

URL = "rethinkdb://admin@db1"


def configured(**fields):
    [document] = configured_sources([Source(**{"url": URL, **fields})])
    return document


def test_changed_settings_override_only_changed_fields():
    document = {**configured(only="shop"), "databases": ["some"], "max_bytes_per_second": 5}  # set by a driver
    changed = apply_settings(document, configured(only="shop, logs", url="rethinkdb://admin@db2"))
    assert changed == {
        **document,
        "url": "rethinkdb://admin@db2",
        "only": ["shop", "logs"],
        "configured": changed["configured"],
    }
    assert apply_settings(changed, configured(only="shop, logs", url="rethinkdb://admin@db2")) == changed


@pytest.mark.parametrize(("url", "is_same"), [(URL, True), ("rethinkdb://admin@others", False)])
def test_source_added_by_driver_is_kept(url, is_same):
    document = {"id": "main", "url": URL, "only": ["shop"]}
    changed = apply_settings(document, configured(url=url))
    assert (changed is not None) == is_same
    assert changed is None or changed["only"] == ["shop"]


def test_setting_unknown_to_previous_version_is_applied():
    document = configured()
    del document["configured"]["full_speed"]
    assert apply_settings(document, configured(full_speed=True))["full_speed"]
