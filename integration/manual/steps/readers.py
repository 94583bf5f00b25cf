"""Test steps for docs/readers.md."""

# %% Reader processes: after block 1
wait_until(lambda: ", reader" in (status := guide.sh("rewinddb status")) and "starting" not in status, "a ready reader")
