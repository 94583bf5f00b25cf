"""Test steps for docs/readers.md."""

# %% Reader processes: after block 1
wait_until(lambda: ", reader" in guide.sh("rewinddb status"), "the reader")
