"""The search `shipped`: the images under podman, and the manifests on a Kubernetes API server.

It needs root and the programs that docs/development/searches.md lists, and fails without them.
No image is pulled: the base is made with debootstrap. Only the builds use the network, for packages.
The gate does not collect these files.
"""
