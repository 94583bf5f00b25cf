"""Starting, stopping, deploying and upgrading servers; standbys and failovers."""
