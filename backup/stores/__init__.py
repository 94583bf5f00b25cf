"""Storage backends for vaults.

store          the interface and its error contract
factory        opens the backend that a URL names
directory      local and mounted directories
sftp           SFTP servers
fsspec_store   any fsspec file system
bucket         what the three cloud stores share
s3, google, azure
               their listings and other requests
deadlines      timeouts for client libraries that lack them
"""
