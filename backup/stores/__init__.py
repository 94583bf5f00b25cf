"""Storage backends for vaults.

store          the interface and its error contract
factory        opens the backend that a URL names
directory      local and mounted directories
sftp           SFTP servers
fsspec_store   S3, Google Cloud, Azure and other fsspec file systems
deadlines      timeouts for client libraries that lack them
"""
