"""The commands `rewinddb query` and `rewinddb shell`."""
