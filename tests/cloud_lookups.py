"""Keeps the clients of object stores from asking a cloud's metadata service, in tests and in their subprocesses."""

import os


def disable_cloud_lookups():
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", NO_GCE_CHECK="true", GCSFS_NO_TELEMETRY="1")
    os.environ["GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT"] = "false"  # a test may import gcsfs before the product sets this
