"""What a vault waits for, what it reports at once, and how often it logs in."""

from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError, EndpointConnectionError
from s3fs.errors import translate_boto_error

from benchmarks.archiving.simulated_s3 import SimulatedS3
from rewinddb.backup.stores import connection
from rewinddb.backup.stores.s3 import S3Store
from rewinddb.backup.vaults.archiving.lease import LeaseHeld
from rewinddb.backup.vaults.format import vault as vault_module
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.restorable import survey
from tests.backup.vault_kit import OfflineVault, put_image, put_segment

URL = "s3://bucket/vault"


def answer(status, code):
    response = {"Error": {"Code": code, "Message": code}, "ResponseMetadata": {"HTTPStatusCode": status}}
    return translate_boto_error(ClientError(response, "GetObject"))


class Bucket(SimulatedS3):
    """Raises `error` until the simulated time `until_s`."""

    def __init__(self):
        super().__init__(self._fail)
        self.now_s, self.until_s, self.error, self.logins, self.classes = 0, 0, None, 0, {}
        self.vault = OfflineVault(URL, connect=self._connect, is_patient=True)

    def _connect(self, url, options):
        self.logins += 1
        return S3Store(self), url.removeprefix("s3://")

    def _fail(self, method, key):
        if self.now_s < self.until_s:
            raise self.error

    def wait(self, seconds):
        self.now_s += seconds

    def call_s3(self, *arguments, **options):
        response = super().call_s3(*arguments, **options)
        for one in response.get("Contents", ()):
            one["StorageClass"] = self.classes.get(one["Key"].removeprefix("vault/"), "STANDARD")
            one["LastModified"] = datetime(2020, 1, 1, tzinfo=UTC)
        if "ContentLength" in response and options["Key"].removeprefix("vault/") in self.classes:
            response["ArchiveStatus"] = "ARCHIVE_ACCESS"
        return response


@pytest.fixture
def bucket(monkeypatch):
    bucket = Bucket()
    monkeypatch.setattr(connection, "interrupted", bucket)
    monkeypatch.setattr(vault_module, "boot_seconds", lambda: bucket.now_s)
    return bucket


@pytest.mark.parametrize(
    ("error", "seconds"),
    [
        (answer(503, "SlowDown"), 400),
        (answer(400, "ThrottlingException"), 400),
        (answer(429, "TooManyRequests"), 400),
        (EndpointConnectionError(endpoint_url=""), 100),
    ],
)
def test_job_that_has_begun_outlasts_a_transient_failure(bucket, error, seconds):
    bucket.vault.put("log/a", b"entries")
    bucket.error, bucket.until_s = error, seconds
    assert bucket.vault.get("log/a") == b"entries" and bucket.now_s >= seconds


@pytest.mark.parametrize(
    ("error", "has_begun"),
    [(answer(403, "AccessDenied"), True), (answer(403, "InvalidObjectState"), True), (ConnectionRefusedError(), False)],
)
def test_refusal_or_wrong_address_fails_at_once(bucket, error, has_begun):
    if has_begun:
        bucket.vault.put("log/a", b"entries")
    bucket.error, bucket.until_s = error, 1
    with pytest.raises(VaultUnavailable):
        bucket.vault.get("log/a")
    assert bucket.now_s == 0


def test_all_requests_together_wait_once(bucket):
    bucket.vault.put("log/a", b"entries")
    bucket.error, bucket.until_s = answer(503, "SlowDown"), 10_000
    for _ in range(3):
        with pytest.raises(VaultUnavailable, match="SlowDown"):
            bucket.vault.get("log/a")
    assert 420 <= bucket.now_s <= 430


def test_write_is_not_repeated_after_the_lease_is_lost(bucket):
    def confirm():
        if bucket.now_s > 45:
            raise LeaseHeld("Another server has taken over.", is_seen=True)

    assert not bucket.vault.exists("log/a")
    bucket.error, bucket.until_s = answer(503, "SlowDown"), 100
    with pytest.raises(LeaseHeld):
        WritableVault(bucket.vault, SimpleNamespace(confirm=confirm)).put("log/a", b"late")
    assert not bucket.sizes


def test_locations_of_a_vault_share_one_login(bucket):
    for name in ("log/a", "clusters/b/log/b", "clusters/c-after-b/log/c"):
        bucket.vault.put(name, b"")
    location, found = bucket.vault, []
    for path in ("/clusters/b", "/clusters/c-after-b/", ""):
        location = location.at(URL + path)
        found += location.files("log")
    assert found == ["log/b", "log/c", "log/a"] and bucket.logins == 1
    assert not location.at(f"{URL}2").files("log") and bucket.logins == 2


@pytest.mark.parametrize(
    ("kind", "ranges"),
    [("GLACIER", [(4, 4)]), ("DEEP_ARCHIVE", [(4, 4)]), ("INTELLIGENT_TIERING", [(4, 4)]), ("GLACIER_IR", [(2, 6)])],
)
def test_archived_objects_do_not_count_as_restorable_but_are_still_tried(bucket, kind, ranges):
    for index in (2, 4):
        put_image(bucket.vault, index)
        last = put_segment(bucket.vault, index + 1, index + 2)
    bucket.classes = {"images/i2/t/1": kind, last.name: kind}
    restorable = survey(bucket.vault)
    assert [(one.first_index, one.last_index) for one in restorable.ranges()] == ranges
    assert restorable.plan_latest().last_index == 6
