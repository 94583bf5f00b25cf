"""Test steps for docs/monitoring.md."""

# %% Alerts: start
from integration.kit.clusters import free_port
from tests.server.alerts.receivers import Web

web = Web()
guide.cleanup(web.close)
Path("webhook.txt").write_text(web.url)
Path("etc/rewinddb/mail").write_text("secret")
guide.replace("smtp://db@mail.example.com", f"smtp://db@127.0.0.1:{free_port()}")

# %% Alerts: after block 1
assert web.requests

# %% Slow query log: after block 2
wait_until(lambda: "slow query" in guide.main.server.output, "the line")
