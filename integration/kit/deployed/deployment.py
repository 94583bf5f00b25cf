"""Clusters with the protections of the deployment guide."""

from collections import defaultdict

import yaml
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.clusters import PORT_RANGES, Cluster, free_port_range
from integration.kit.deployed.balancer import Balancer
from integration.kit.deployed.site.sitecustomize import PASSWORD
from integration.kit.vaults import add_vault, done
from tests import pem

VAULT = "deployed"


class SecureCluster(Cluster):
    """A cluster with a password, and TLS from one CA on the driver and cluster ports."""

    def __init__(self, folder, *flags, **options):
        super().__init__(folder, *flags, **options)
        folder.mkdir(parents=True, exist_ok=True)
        self.ca_file, ca_key = pem.authority(folder)
        certificate, key = pem.signed(folder, self.ca_file, ca_key, "member")
        self.password_file = folder / "password"
        self.password_file.write_text(PASSWORD)
        self.login = {"password": PASSWORD, "ssl": {"ca_certs": str(self.ca_file)}}
        self.tls = {"certificate_file": str(certificate), "key_file": str(key)}
        self.proxies.use_tls(certificate, key, self.ca_file)

    def default_settings(self, member):
        settings = super().default_settings(member)
        return settings | {
            "admin": {"initial_password_file": str(self.password_file)},
            "cluster": settings.get("cluster", {}) | {"tls": self.tls | {"ca_file": str(self.ca_file)}},
            "driver": {"tls": self.tls},
        }


class Deployment(SecureCluster):
    """Three members behind a balancer, whose first connection goes to a follower. `deploy` starts them."""

    def __init__(self, folder, *flags, **options):
        super().__init__(folder, *flags, **options)
        self.key_file = folder / "vault.key"
        self.vault_url = (folder / "vault").as_uri()
        self._first_branch_ports = defaultdict(free_port_range)  # by member
        self.balancer = None

    def default_settings(self, member):
        return super().default_settings(member) | {"branches": {"first_port": self._first_branch_ports[member]}}

    def branch_ports(self):
        """The ports that branches may get. A test's own settings can choose them."""
        files = (self.folder / f"{member.name}.yaml" for member in self.members)
        firsts = (yaml.safe_load(file.read_text())["branches"]["first_port"] for file in files)
        return {first + n for first in firsts for n in range(PORT_RANGES.step)}

    def deploy(self, has_vault=True):
        self.grow(3)
        if has_vault:
            run_cli("vault", "key", self.key_file)
            with self.any().connect() as conn:
                add_vault(conn, self.vault_url, VAULT, key_file=str(self.key_file))
                done(conn, "backups")
        self.balancer = Balancer(member.driver_port for member in (*self.followers(), self.leader()))
        return self

    def connect(self, **login):
        """Connects through the balancer."""
        return r.connect("127.0.0.1", self.balancer.port, **(self.login | login))

    @property
    def client_flags(self):
        """The options with which a command connects through the balancer."""
        address = f"127.0.0.1:{self.balancer.port}"
        return "-c", address, "--tls-cert", str(self.ca_file), "--password-file", str(self.password_file)

    def close(self):
        try:
            super().close()
        finally:
            if self.balancer is not None:
                self.balancer.close()
                self.balancer = None
