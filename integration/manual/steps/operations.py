"""Test steps for docs/operations.md."""

# %% Running a server: start
from integration import ROOT

Path("conf").symlink_to(ROOT / "conf")
guide.replace("--check-config", "--check-config --driver-port 0 --cluster-port 0 --http-port 0")
