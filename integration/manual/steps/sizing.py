"""Test steps for docs/sizing.md."""

# %% Readers: after block 1
wait_until(lambda: ", reader" in (status := guide.sh("rewinddb status")) and "starting" not in status, "a ready reader")
