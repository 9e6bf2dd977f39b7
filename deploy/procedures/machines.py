"""Machines as namespaces: each has a network stack, /etc, /usr and /var of its own, in memory.

    operator 10.0.0.254 ─bridge─┬ db-1 10.0.0.1     overlays of the image, which has polyraft installed
                                └ db-2 10.0.0.2

The process must be in network, mount and process namespaces of its own: all of this ends with it.
"""

import os
import shutil
import signal
import subprocess
from pathlib import Path

ROOT = Path("/run/machines")
FOLDERS = ("etc", "usr", "var")
MACHINES_MAX = 99


def shell(commands: str) -> None:
    subprocess.run(["bash", "-euc", commands], check=True)


class Machines:
    """All machines of one drill. `db-N` has the address 10.0.0.N."""

    def __init__(self) -> None:
        self.count = 0
        self.holders: dict[str, subprocess.Popen[bytes]] = {}
        self.ports: dict[str, str] = {}
        shell("""mount -t tmpfs run /run
            ip link set lo up
            ip link add name lan type bridge
            ip address add 10.0.0.254/24 dev lan
            ip link set lan up""")
        shutil.copytree(Path(__file__).with_name("stand-ins"), "/run/stand-ins")
        os.environ["PATH"] = f"/run/stand-ins:{os.environ['PATH']}"
        names = "".join(f"10.0.0.{number} db-{number}\n" for number in range(1, MACHINES_MAX + 1))
        Path("/run/hosts").write_text(f"127.0.0.1 localhost\n{names}")
        shell("mount --bind /run/hosts /etc/hosts")

    def make_image(self, commands: str) -> None:
        """Runs commands on a machine that all later ones are copies of."""
        self._boot("image", "")
        # Hides a node of the real machine; the overlay leaves its files alone.
        blank = "set -e; cp /run/hosts /etc; rm -rf /etc/polyraft /var/lib/polyraft"
        subprocess.run(["ssh", "image", f"{blank}; {commands}"], check=True)
        self.destroy("image")

    def new(self) -> str:
        """Boots a machine, and returns its name."""
        name = self._next_name()
        self._boot(name, f"{ROOT}/image/$folder:")
        self.ports[name] = f"port{self.count}"
        shell(f"""ip link add name {self.ports[name]} type veth peer name eth0 netns {self.holders[name].pid}
            ip link set {self.ports[name]} master lan up""")
        self._address(name)
        return name

    def renumber(self, old: str) -> str:
        """Gives a machine another address, and with it another name. Nobody answers at the old one."""
        name = self._next_name()
        (ROOT / old).rename(ROOT / name)
        self.holders[name], self.ports[name] = self.holders.pop(old), self.ports.pop(old)
        self._address(name)
        return name

    def unplug(self, name: str) -> None:
        shell(f"ip link set {self.ports[name]} down")

    def plug(self, name: str) -> None:
        shell(f"ip link set {self.ports[name]} up")

    def kill(self, name: str) -> None:
        """Ends a machine's node at once."""
        service = ROOT / name / "service"
        if service.exists() and Path("/proc", service.read_text().strip()).exists():
            os.kill(int(service.read_text()), signal.SIGKILL)

    def destroy(self, name: str) -> None:
        """Ends a machine and its node at once."""
        self.kill(name)
        holder = self.holders.pop(name)
        holder.kill()
        holder.wait()
        (ROOT / name / "pid").unlink()

    def logs(self, lines: int) -> str:
        """The end of every node's log."""
        tails = {log.parent.name: log.read_text().splitlines()[-lines:] for log in sorted(ROOT.glob("*/log"))}
        return "\n".join(f"{name}: {line[:300]}" for name, tail in tails.items() for line in tail)

    def _next_name(self) -> str:
        self.count += 1
        assert self.count <= MACHINES_MAX
        return f"db-{self.count}"

    def _boot(self, name: str, below: str) -> None:
        here = ROOT / name
        script = f"""for folder in {" ".join(FOLDERS)}; do
                own={here}/$folder
                mkdir -p $own $own-scratch
                mount -t overlay {name} -o lowerdir={below}/$folder,upperdir=$own,workdir=$own-scratch /$folder
            done
            echo up
            exec sleep infinity"""
        holder = subprocess.Popen(["unshare", "--net", "--mount", "bash", "-euc", script], stdout=subprocess.PIPE)
        assert holder.stdout and holder.stdout.readline() == b"up\n", f"{name} does not boot"
        self.holders[name] = holder
        (here / "pid").write_text(str(holder.pid))

    def _address(self, name: str) -> None:
        address = f"10.0.0.{name.removeprefix('db-')}/24"
        commands = f"ip address flush dev eth0 && ip address add {address} dev eth0 && ip link set eth0 up"
        subprocess.run(["ssh", name, f"ip link set lo up && {commands}"], check=True)
