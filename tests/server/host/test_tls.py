"""Loading and reloading TLS certificates."""

import contextlib
import datetime

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage
from OpenSSL import SSL

from rewinddb.model.errors import BadSetting
from rewinddb.server.host.tls import certificate_issues, load_certificate, reload_certificates
from tests import pem


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """A self-signed certificate, its key, and a file that is neither."""
    folder = tmp_path_factory.mktemp("tls")
    pem.make(folder)
    pem.make(folder, "other")
    pem.make(folder, "weak", rsa_bits=1024)
    (folder / "text.pem").write_text("hello")
    return folder


def test_no_certificate_disables_tls():
    assert load_certificate("", "", "") is None


@pytest.mark.parametrize(
    ("given", "missing"),
    [
        (("server.pem", "", ""), "key_file"),
        (("", "server.key", ""), "certificate_file"),
        (("", "", "server.pem"), "certificate_file"),
    ],
)
def test_partial_settings_are_rejected(given, missing):
    with pytest.raises(BadSetting, match=rf"tls\.{missing}: found nothing beside server"):
        load_certificate(*given)


def test_certificate_and_key(files):
    options = load_certificate(str(files / "server.pem"), str(files / "server.key"), "")
    assert options.getContext() is not None
    assert options.verify is False


def test_client_may_offer_application_protocols(files):
    options = load_certificate(str(files / "server.pem"), str(files / "server.key"), "")
    server, client = SSL.Connection(options.getContext()), SSL.Connection(SSL.Context(SSL.TLS_METHOD))
    server.set_accept_state()
    client.set_connect_state()
    client.set_alpn_protos([b"h2", b"http/1.1"])
    for sender, receiver in ((client, server), (server, client)):
        with contextlib.suppress(SSL.WantReadError):
            sender.do_handshake()
        receiver.bio_write(sender.bio_read(65536))
    client.do_handshake()
    assert client.get_alpn_proto_negotiated() == b""


def test_ca_file_requires_peer_certificates(files):
    options = load_certificate(str(files / "server.pem"), str(files / "server.key"), str(files / "server.pem"))
    assert options.verify is True


@pytest.mark.parametrize(
    ("names", "blamed"),
    [
        (("text.pem", "server.key", ""), "text.pem"),
        (("server.pem", "text.pem", ""), "text.pem"),
        (("server.pem", "absent.pem", ""), "absent.pem"),
        (("server.pem", "server.key", "absent.pem"), "absent.pem"),
        (("weak.pem", "weak.key", ""), "weak.pem with .*weak.key cannot be used: ee key too small"),
        (("server.pem", "other.key", ""), "server.pem with .*other.key cannot be used: .*mismatch"),
    ],
)
def test_error_names_the_unusable_file(files, names, blamed):
    with pytest.raises(BadSetting, match=blamed):
        load_certificate(*(str(files / name) if name else "" for name in names))


def issues(folder, **options):
    return [(issue.kind, issue.is_critical) for issue in certificate_issues(**options) if str(folder) in issue.about]


def test_failed_reload_is_an_issue_until_fixed(tmp_path):
    certificate_file, key_file = pem.make(tmp_path)
    options = load_certificate(str(certificate_file), str(key_file), "")
    shown = options.certificate
    assert issues(tmp_path) == []
    pem.make(tmp_path, "other")[1].rename(key_file)
    reload_certificates()
    assert issues(tmp_path) == [("certificate_unusable", True)]
    assert options.certificate is shown
    pem.make(tmp_path)
    reload_certificates()
    assert issues(tmp_path) == []
    assert options.certificate is not shown


def test_expired_certificate_does_not_replace_a_valid_one(tmp_path):
    options = load_certificate(*map(str, pem.make(tmp_path)), "")
    shown = options.certificate
    pem.make(tmp_path, until=datetime.datetime(2026, 6, 30, tzinfo=datetime.UTC))
    with pytest.raises(BadSetting, match="it has expired"):
        options.reload()
    assert options.certificate is shown


def test_expiry_issues(tmp_path):
    until = datetime.datetime(2026, 6, 30, tzinfo=datetime.UTC)
    options = load_certificate(*map(str, pem.make(tmp_path, until=until)), "")
    day_s = 86_400
    assert options.expires_s == until.timestamp()
    assert issues(tmp_path, now_s=until.timestamp() - 20 * day_s) == []
    assert issues(tmp_path, now_s=until.timestamp() - 10 * day_s) == [("certificate_expires", False)]
    assert issues(tmp_path, now_s=until.timestamp() + 1) == [("certificate_expires", True)]


@pytest.mark.parametrize("usage", [Usage.SERVER_AUTH, Usage.CLIENT_AUTH], ids=["server", "client"])
def test_members_need_both_usages(tmp_path, usage):
    ca = pem.authority(tmp_path)
    files = (*map(str, pem.signed(tmp_path, *ca, "member", [Usage.SERVER_AUTH, Usage.CLIENT_AUTH])), str(ca[0]))
    cluster, driver, reloads = load_certificate(*files, is_mutual=True), load_certificate(*files), []
    cluster.listeners.append(lambda: reloads.append(cluster.certificate))
    reload_certificates()
    assert issues(tmp_path) == []
    pem.signed(tmp_path, *ca, "member", [usage])
    reload_certificates()
    assert issues(tmp_path) == [("certificate_unusable", True)]
    assert reloads == [cluster.certificate]
    assert (driver.certificate != cluster.certificate) == (usage == Usage.SERVER_AUTH), "drivers need only one"
    assert "clientAuth" in load_certificate(*files, is_mutual=True).problem, "a server still starts"


@pytest.mark.parametrize(("issuer", "expected"), [("old", [("certificate_expires", False)]), ("new", [])])
def test_only_the_issuing_authority_of_a_bundle_expires(tmp_path, issuer, expected):
    until = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)
    authorities = {"old": pem.make(tmp_path, "old", until=until), "new": pem.make(tmp_path, "new")}
    (bundle := tmp_path / "ca.pem").write_bytes(b"".join(file.read_bytes() for file, _ in authorities.values()))
    options = load_certificate(*map(str, pem.signed(tmp_path, *authorities[issuer], "member")), str(bundle))
    assert not options.problem
    assert issues(tmp_path, now_s=until.timestamp() - 86_400) == expected


def test_mutual_certificate_of_another_ca_is_not_reloaded(tmp_path):
    ca, ca_key = pem.authority(tmp_path)
    certificate_file, key_file = pem.signed(tmp_path, ca, ca_key, "member")
    options = load_certificate(str(certificate_file), str(key_file), str(ca), is_mutual=True)
    assert issues(tmp_path) == []
    other, other_key = pem.authority(tmp_path, "other")
    pem.signed(tmp_path, other, other_key, "member")
    shown = options.certificate
    reload_certificates()
    assert issues(tmp_path) == [("certificate_unusable", True)]
    assert options.certificate is shown
