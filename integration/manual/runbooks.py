"""Reads the commands of the manual's runbooks."""

import re

from tests.manual.code_blocks import read_blocks


def runbook(heading):
    """The blocks of commands below a heading, each a list of lines."""
    blocks = [*read_blocks("docs/disaster-recovery.md"), *read_blocks("docs/deployment.md")]
    return [block.code.replace("\\\n", "").splitlines() for block in blocks if block.heading == heading]


def certificate_commands():
    """Those for Linux machines, with the directory and the names that the page gives for Kubernetes."""
    names = "DNS:localhost,DNS:rewinddb-driver,DNS:rewinddb-driver.default.svc"
    text = "\n".join(line for block in runbook("Create the secrets") for line in block)
    text = re.sub(r"DNS:\S+", names, text).replace("/etc/rewinddb", "secrets").replace("~/", "")
    return ["mkdir -m 700 secrets", *re.findall(r"openssl req .*", text)]


*INSTALL, STATUS = [*certificate_commands(), *runbook("Three servers on Kubernetes")[0]]
