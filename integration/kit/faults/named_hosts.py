"""Hosts with their own names and addresses, like containers: each is a network namespace on one bridge.

All share one hosts file, so a name can be unresolvable at first and change its address later. The network is in a
namespace that ends with the process that holds it, and has no route to the outside.
"""

import subprocess

from integration import ROOT

NET = "10.77.0"


class Namespace:
    """A process in new namespaces, which exist until it exits. Its test has the marker `needs("networks")`."""

    def __init__(self, *how, as_root=False):
        self._holder = subprocess.Popen(
            [*how, "sh", "-c", "echo made && exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        assert self._holder.stdout.readline() == "made\n"
        self.pid = str(self._holder.pid)
        account = ("-u",) if as_root else ("-U", "--preserve-credentials")
        self.inside = ("nsenter", "-t", self.pid, "-n", "-m", *account, f"--wd={ROOT}", "--")

    def run(self, script, *arguments):
        subprocess.run([*self.inside, "sh", "-ec", script, "sh", *map(str, arguments)], check=True)

    def close(self):
        self._holder.stdin.close()
        self._holder.wait()
        self._holder.stdout.close()


class Hosts:
    """Hosts with the given names. `move` changes an address, and `publish` makes names resolvable."""

    def __init__(self, folder, *names, as_root=False):
        """`as_root` needs the real root. The hosts then have all accounts, and their own host names."""
        self._file = folder / "hosts"
        self._file.write_text("127.0.0.1 localhost\n")
        self._bridge = Namespace("unshare", "-nmu" if as_root else "-rnm", as_root=as_root)
        self._bridge.run("ip link add hosts type bridge; ip link set hosts up")
        self.machines = {}
        self.addresses = {}
        for number, name in enumerate(names, 1):
            how = (*self._bridge.inside, "unshare", "-nmu" if as_root else "-nm")
            machine = self.machines[name] = Namespace(*how, as_root=as_root)
            if as_root:
                machine.run('hostname "$1"', name)
            self._bridge.run('ip link add "to$1" type veth peer name eth0 netns "$2"', number, machine.pid)
            self._bridge.run('ip link set "to$1" master hosts up', number)
            machine.run('ip link set lo up; ip link set eth0 up; mount --bind "$1" /etc/hosts', self._file)
            self.move(name, number + 1)

    def move(self, name, number):
        """Assigns a new, unique address to a host."""
        self.addresses[name] = f"{NET}.{number}"
        self.machines[name].run('ip address flush dev eth0; ip address add "$1/24" dev eth0', self.addresses[name])

    def publish(self, *names):
        """Makes exactly these names resolvable. Rewrites the file in place, because it is bind-mounted."""
        known = "".join(f"{self.addresses[name]} {name}\n" for name in names)
        with self._file.open("r+") as file:
            file.write(f"127.0.0.1 localhost\n{known}")
            file.truncate()

    def close(self):
        for machine in self.machines.values():
            machine.close()
        self._bridge.close()
