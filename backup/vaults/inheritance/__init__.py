"""What a successor does in the locations of its predecessors, and with its claim in other vaults."""
