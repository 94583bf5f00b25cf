"""Test steps for docs/alerts.md."""

# %% Alerts: start
from integration.kit.clusters import free_port
from tests.server.alerts.receivers import Web

web = Web()
guide.cleanup(web.close)
Path("webhook.txt").write_text(web.url)
Path("etc/rewinddb/mail").write_text("secret")
guide.replace("https://hooks.slack.com/services/...", web.url)
guide.replace("smtp://db@mail.example.com", f"smtp://db@127.0.0.1:{free_port()}")

# %% From a driver: after block 1
assert len(web.requests) >= 2
