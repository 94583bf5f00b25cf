"""Delivery of alerts to real HTTP and SMTP servers, with TLS and authentication."""

import socket
import ssl

import pytest
import pytest_twisted
from msgspec.structs import replace
from twisted.internet.ssl import CertificateOptions, PrivateCertificate

from rewinddb.server.alerts import delivery
from rewinddb.server.alerts.delivery import DeliveryFailed, proxy_for
from tests import pem
from tests.server.alerts.delivery_kit import FIRING, RESOLVED, notify
from tests.server.alerts.receivers import Post, Web
from tests.whole_server import in_thread


@pytest.fixture
def web():
    web = Web()
    yield web
    web.close()


@pytest.fixture
def post():
    """Starts mail servers."""
    from twisted.internet import reactor

    posts = []

    def begin(*arguments):
        posts.append(Post(*arguments))
        return posts[-1], posts[-1].listen(reactor)

    yield begin
    for each in posts:
        pytest_twisted.blockon(each.close())


def test_plain_json(web):
    notify("webhook", f"http://me:secret@127.0.0.1:{web.port}/hook?x=1")
    [(path, header, document)] = web.requests
    assert (path, header["Content-Type"]) == ("/hook?x=1", "application/json")
    assert header["Authorization"].startswith("Basic ")
    assert (document["server"], document["cluster_id"]) == ("alpha", "c1")
    firing, resolved = document["alarms"]
    assert firing == {
        "id": "a1",
        "type": "backup_gap",
        "critical": True,
        "status": "firing",
        "description": FIRING.description,
        "info": {"vault": "main"},
        "since": "2023-11-14T22:13:20.000Z",
        "until": None,
    }
    assert (resolved["status"], resolved["until"]) == ("resolved", "2023-11-14T22:14:20.000Z")


def test_slack(web):
    notify("slack", web.url)
    assert web.documents == [
        {
            "text": ":red_circle: *alpha* Vault main lacks &lt;many&gt; changes.\n"
            ":white_check_mark: *alpha* Resolved: Vault main lacks &lt;many&gt; changes."
        }
    ]
    notify("slack", web.url, *[FIRING] * 25)
    assert web.documents[1]["text"].endswith("\nand 5 more: `rewinddb status` lists all issues")


REPORT = " ".join(
    f"Table t{n} was dropped. To restore it, run `rewinddb undrop db.t{n} --drop {n}`." for n in range(90)
)


@pytest.mark.parametrize(("max_bytes", "answers"), [(2050, []), (2050, [429]), (2050, [200, 429]), (500, [])])
def test_long_chat_message_arrives_once_in_whole_sentences(web, monkeypatch, max_bytes, answers):
    monkeypatch.setattr(delivery.time, "sleep", lambda seconds: None)
    web.answers, web.accepts = list(answers), lambda body: len(body) <= max_bytes
    notify("slack", web.url, replace(FIRING, description=REPORT))
    parts = [document["text"].removeprefix(":red_circle: *alpha* ") for document in web.accepted]
    assert " ".join(parts) == REPORT and all(part.endswith(".") and part.count("`") % 2 == 0 for part in parts)


@pytest.mark.parametrize("kind", ["webhook", "slack", "pagerduty", "alertmanager"])
def test_refused_alert_does_not_block_the_others(web, kind):
    fields = {"routing_key": "key"} if kind == "pagerduty" else {}
    alerts = [replace(FIRING, id=word, type=f"type_{word}", description=f"Is {word}.") for word in ("a", "b", "c")]
    web.accepts = lambda body: b"Is a." not in body
    notify(kind, web.url, *alerts, **fields)
    assert all(text in str(web.accepted) for text in ("refused an alert of the type type_a", "Is b.", "Is c."))

    web.accepts = lambda body: b"Is a." not in body and b"type_a" not in body
    with pytest.raises(DeliveryFailed, match="status 400") as failure:
        notify(kind, web.url, *alerts, **fields)
    assert failure.value.delivered == {"b", "c"}


@pytest.mark.slow
@in_thread
def test_refused_mail_does_not_block_the_others(post):
    box, port = post()
    notify("mail", f"smtp://127.0.0.1:{port}", replace(FIRING, description="Spam."), RESOLVED, to=["a@example.com"])
    assert ["refused an alert" in mail.get_content() for mail in box.mails] == [True, False]


def test_pagerduty_summary_ends_with_a_sentence(web):
    notify("pagerduty", web.url, replace(FIRING, description=REPORT), routing_key="key")
    payload = web.documents[0]["payload"]
    assert 950 < len(payload["summary"]) <= 1024 and payload["summary"].endswith(".")
    assert payload["custom_details"]["description"] == REPORT


def test_pagerduty_uses_one_key_per_alert(web):
    notify("pagerduty", web.url, FIRING, RESOLVED, replace(RESOLVED, id="a3", is_new=True), routing_key="k")
    events = [(event["event_action"], event["dedup_key"]) for event in web.documents]
    assert events == [("trigger", "c1 a1"), ("resolve", "c1 a2"), ("trigger", "c1 a3"), ("resolve", "c1 a3")]
    trigger = web.documents[0]
    assert trigger["routing_key"] == "k"
    assert trigger["payload"] == {
        "summary": "Vault main lacks <many> changes.",
        "source": "alpha",
        "severity": "critical",
        "timestamp": "2023-11-14T22:13:20.000Z",
        "class": "backup_gap",
        "group": "c1",
        "custom_details": {"description": FIRING.description, "vault": "main"},
    }


def test_alertmanager(web):
    notify("alertmanager", f"{web.url}/prefix/")
    [(path, _, [firing, resolved])] = web.requests
    assert path == "/prefix/api/v2/alerts"
    assert firing["labels"] == {"alertname": "backup_gap", "severity": "critical", "cluster": "c1", "alarm": "a1"}
    assert firing["annotations"]["summary"] == "Vault main lacks <many> changes."
    assert firing["endsAt"] > firing["startsAt"] == "2023-11-14T22:13:20.000Z"
    assert (resolved["labels"]["severity"], resolved["endsAt"]) == ("warning", resolved["startsAt"])


def test_https_with_a_private_ca(tmp_path):
    certificate, key = pem.make(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    web = Web(context)
    try:
        with pytest.raises(DeliveryFailed, match="certificate"):
            notify("webhook", web.url)
        notify("webhook", web.url, tls_ca_file=str(certificate))
        assert len(web.documents) == 1
    finally:
        web.close()


def test_http_errors_fail_without_revealing_the_url(web):
    web.answers = [404, 302]
    with pytest.raises(DeliveryFailed, match=r"status 404: because of this$"):
        notify("webhook", f"{web.url}/secret")
    with pytest.raises(DeliveryFailed, match="status 302"):
        notify("webhook", f"{web.url}/secret")
    with socket.create_server(("127.0.0.1", 0)) as closed:
        port = closed.getsockname()[1]
    with pytest.raises(DeliveryFailed, match="could not connect to server") as failure:
        notify("webhook", f"http://127.0.0.1:{port}/secret")
    assert "secret" not in str(failure.value)


@pytest.mark.slow
@in_thread
def test_mail(post):
    box, port = post()
    notify("mail", f"smtp://127.0.0.1:{port}", to=["a@example.com", "b@example.com"], **{"from": "db@example.com"})
    [mail, copy] = box.mails
    assert mail["Subject"] == "[alpha] Vault main lacks <many> changes. (and 1 more)"
    assert (mail["From"], mail["To"]) == ("db@example.com", "a@example.com, b@example.com")
    assert mail["Message-ID"] == copy["Message-ID"] and mail["Date"] and mail["Auto-Submitted"] == "auto-generated"
    text = mail.get_content().replace("\r\n", "\n")
    assert "Critical, since 2023-11-14 22:13:20 UTC:\n\nVault main lacks <many> changes.\nFor long.\n" in text
    assert "Resolved, since 2023-11-14 22:13:20 UTC until 2023-11-14 22:14:20 UTC:" in text
    notify(
        "mail", f"smtp://127.0.0.1:{port}", replace(RESOLVED, description="ü\r\nBcc: x@example.com"), to="a@example.com"
    )
    assert box.mails[2]["Subject"] == "[alpha] Resolved: ü\\r" and box.mails[2]["Bcc"] is None
    with pytest.raises(DeliveryFailed, match=r"nobody@example\.com"):
        notify("mail", f"smtp://127.0.0.1:{port}", to="nobody@example.com")


@pytest.mark.slow
@in_thread
def test_smtp_password_requires_tls(post, tmp_path):
    certificate, key = pem.make(tmp_path)
    both = PrivateCertificate.loadPEM(certificate.read_bytes() + key.read_bytes())
    options = CertificateOptions(privateKey=both.privateKey.original, certificate=both.original)
    password = tmp_path / "password"
    fields = {"to": "a@example.com", "password_file": str(password), "tls_ca_file": str(certificate)}
    box, port = post(b"secret", options)
    url = f"smtp://ops@127.0.0.1:{port}"
    with pytest.raises(DeliveryFailed, match=r"password file .* cannot be read"):
        notify("mail", url, **fields)
    password.write_text("wrong\n")
    with pytest.raises(DeliveryFailed, match="535: Authentication failed"):
        notify("mail", url, **fields)
    password.write_text("secret\n")
    with pytest.raises(DeliveryFailed, match="certificate verify failed"):
        notify("mail", url, **{**fields, "tls_ca_file": ""})
    notify("mail", url, **fields)
    assert len(box.mails) == 1 and box.were_encrypted == [True, True]
    plain, port = post(b"secret")
    with pytest.raises(DeliveryFailed, match="STARTTLS"):
        notify("mail", f"smtp://ops@127.0.0.1:{port}", **fields)
    assert plain.were_encrypted == []


@in_thread
def test_silent_mail_server_times_out(monkeypatch):
    monkeypatch.setattr(delivery, "SMTP_REPLY_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(DeliveryFailed, match="timed out"):
        notify("mail", f"smtp://127.0.0.1:{silent.getsockname()[1]}", to="a@example.com")


def test_severity_change_resolves_the_previous_alert(web):
    escalated = replace(FIRING, is_new=False, replaces_severity=True, cluster_id="c0")
    notify("alertmanager", web.url, escalated)
    warning, critical = web.documents[0]
    assert [alert["labels"]["severity"] for alert in (warning, critical)] == ["warning", "critical"]
    assert warning["startsAt"] == warning["endsAt"] < critical["endsAt"] and critical["labels"]["cluster"] == "c0"
    notify("pagerduty", web.url, escalated, routing_key="k")
    events = [(event["event_action"], event["dedup_key"]) for event in web.documents[1:]]
    assert events == [("resolve", "c0 a1"), ("trigger", "c0 a1")]


def test_requests_go_through_a_proxy(web, monkeypatch):
    """The receiver acts as the proxy, which gets the whole URL as the path."""
    url = "http://hooks.invalid/x"
    notify("webhook", url, proxy=web.url)
    monkeypatch.setenv("http_proxy", web.url)
    monkeypatch.setenv("no_proxy", "")
    notify("webhook", url)
    assert [path for path, _, _ in web.requests] == [url, url]


@pytest.mark.parametrize(
    ("url", "configured", "expected"),
    [
        ("https://hooks.example.com/x", "", "http://proxy:3128"),
        ("https://hooks.example.com/x", "none", ""),
        ("http://hooks.example.com/x", "", ""),
        ("https://user:word@am.corp.example:9093/", "", ""),
        ("https://10.1.2.3/", "", ""),
        ("https://[::1]/", "", ""),
        ("https://alertmanager/", "", ""),
        ("https://alertmanager/", "socks5://other", "socks5://other"),
    ],
)
def test_proxy_selection(monkeypatch, url, configured, expected):
    monkeypatch.setattr("os.environ", {"https_proxy": "http://proxy:3128", "no_proxy": ".corp.example"})
    assert proxy_for(url, configured) == expected


@pytest.mark.slow
@in_thread
def test_only_deferred_recipients_are_retried(post):
    box, port = post()
    with pytest.raises(DeliveryFailed, match=r"nobody@example\.com \(550") as failure:
        notify("mail", f"smtp://127.0.0.1:{port}", to=["a@example.com", "nobody@example.com"])
    assert (len(box.mails), failure.value.delivered, failure.value.retry_to) == (1, {"a1", "a2"}, [])
    with pytest.raises(DeliveryFailed) as failure:
        notify("mail", f"smtp://127.0.0.1:{port}", to=["a@example.com", "later@example.com", "nobody@example.com"])
    assert (len(box.mails), failure.value.delivered, failure.value.retry_to) == (2, set(), ["later@example.com"])


def tls_options(certificate, key):
    both = PrivateCertificate.loadPEM(certificate.read_bytes() + key.read_bytes())
    return CertificateOptions(privateKey=both.privateKey.original, certificate=both.original)


@pytest.mark.slow
@in_thread
def test_local_relay_with_a_self_signed_certificate(post, tmp_path):
    certificate, key = pem.make(tmp_path)
    (tmp_path / "other").mkdir()
    other, _ = pem.make(tmp_path / "other")
    box, port = post(b"", tls_options(certificate, key))
    url = f"smtp://127.0.0.1:{port}"
    notify("mail", url, to="a@example.com")
    notify("mail", url, to="a@example.com", tls_ca_file=str(certificate))
    with pytest.raises(DeliveryFailed, match="certificate verify failed"):
        notify("mail", url, to="a@example.com", tls_ca_file=str(other))
    notify("mail", url, to="a@example.com", tls_ca_file=str(other), starttls=False)
    assert len(box.mails) == 3


@in_thread
def test_non_ascii_password(post, tmp_path):
    certificate, key = pem.make(tmp_path)
    password = tmp_path / "password"
    fields = {"to": "a@example.com", "password_file": str(password), "tls_ca_file": str(certificate)}
    box, port = post("Straße".encode(), tls_options(certificate, key))
    password.write_text("Maß\n", encoding="utf-8")
    with pytest.raises(DeliveryFailed, match="535") as failure:
        notify("mail", f"smtp://ops@127.0.0.1:{port}", **fields)
    assert "ß" not in str(failure.value) and "xdf" not in str(failure.value)
    password.write_text("Straße\n", encoding="utf-8")
    notify("mail", f"smtp://ops@127.0.0.1:{port}", **fields)
    assert len(box.mails) == 1
