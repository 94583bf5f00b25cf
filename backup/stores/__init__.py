"""Storage backends for vaults.

store          the interface and its error contract
factory        opens the backend that a URL names
connection     one shared client, and the wait for a busy store
failures       classifies the errors of client libraries
directory      local and mounted directories
sftp           SFTP servers
fsspec_store   any fsspec file system
bucket         what the three cloud stores share
s3, google, azure
               their listings and other requests
deadlines      timeouts for client libraries that lack them
"""
