"""What integration tests share: servers, clusters, vaults, the command line, faults and waiting."""
