"""The server reads its container's limits and usage from the directory that CGROUP_DIRECTORY names."""

import os

CONSTANTS = {"rewinddb.operating_system.control_groups": {"CGROUP_ROOT": os.environ["CGROUP_DIRECTORY"]}}
