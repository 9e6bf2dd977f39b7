"""A small disk that can be filled, slowed, or lose its power: ext4 on a loop device over a sparse file.

Promise: after `cut` and `restore`, what was not synced is gone. Needs root.
Source: EXT4_IOC_SHUTDOWN in fs/ext4/ext4.h; xfstests' `godown`.
"""

import errno
import fcntl
import os
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cluster import Cluster, require
from tools import need

SHUTDOWN = 0x8004587D
NO_LOG_FLUSH = 2
IN_NAMESPACE = "KAFKA_TEST_HAS_OWN_MOUNTS"
UNSYNCED = b"never synced"


def enter_own_mounts() -> None:
    """Starts this script again in a mount namespace, so that no mount outlives it. Exits with 77 if it cannot."""
    if IN_NAMESPACE in os.environ:
        return
    need("unshare", "mkfs.ext4", "mount")
    if not Path("/dev/loop-control").exists() or subprocess.run(["unshare", "--mount", "true"], check=False).returncode:
        print(f"!!! {sys.argv[0]} checks NOTHING on this machine. It needs root and loop devices.")
        sys.exit(77)
    os.execvpe("unshare", ["unshare", "--mount", *sys.orig_argv], {**os.environ, IN_NAMESPACE: "1"})


class Disk:
    def __init__(self, mount: Path, size_bytes: int) -> None:
        self.mount = mount
        self.image = mount.with_suffix(".image")
        mount.mkdir()
        with self.image.open("xb") as image:
            image.truncate(size_bytes)
        # As on a large disk, blocks have 4 KiB. None is reserved for root, which the nodes are here.
        subprocess.run(["mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "0", self.image], check=True)
        self._attach()

    def cut(self) -> None:
        """From now on nothing is written, and every sync fails."""
        (self.mount / "witness").write_bytes(UNSYNCED)
        root = os.open(self.mount, os.O_RDONLY)
        try:
            fcntl.ioctl(root, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(root)

    def restore(self) -> None:
        """Mounts what survived the cut. No process may have a file of it open."""
        self.detach()
        self._attach()
        witness = self.mount / "witness"
        require(not witness.exists() or witness.read_bytes() != UNSYNCED, "the power cut lost no unsynced data")
        witness.unlink(missing_ok=True)

    def leave(self, free_bytes: int) -> None:
        """Takes all other space, with a file that is not the node's."""
        with (self.mount / "foreign").open("wb") as foreign:
            os.posix_fallocate(foreign.fileno(), 0, self.free_bytes() - free_bytes)

    def fill(self) -> None:
        """Takes every byte that is left at once, with a file that is not the node's."""
        piece = max(1, self.free_bytes())
        with (self.mount / "foreign").open("ab") as foreign:
            while piece:
                try:
                    os.posix_fallocate(foreign.fileno(), os.fstat(foreign.fileno()).st_size, piece)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    piece //= 2

    def take_inodes(self) -> Path:
        """Leaves none. Returns the folder that has them."""
        folder = self.mount / "foreign-files"
        folder.mkdir()
        for number in range(os.statvfs(self.mount).f_favail):
            (folder / str(number)).touch()
        return folder

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Every write waits until the `with` block is left."""
        subprocess.run(["fsfreeze", "--freeze", self.mount], check=True)
        try:
            yield
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", self.mount], check=True)

    def free_bytes(self) -> int:
        status = os.statvfs(self.mount)
        return status.f_bavail * status.f_frsize

    def detach(self) -> None:
        subprocess.run(["umount", self.mount], check=True)

    def _attach(self) -> None:
        subprocess.run(["mount", "-o", "loop", self.image, self.mount], check=True)


@contextmanager
def slow_disk(mount: Path, size_bytes: int, bytes_per_second: int) -> Iterator[Disk]:
    """A disk that writes no faster. Needs version 1 of control groups, where the root group can limit the kernel's writeback."""
    root = Path("/sys/fs/cgroup/blkio")
    own = [line.split(":/")[1] for line in Path("/proc/self/cgroup").read_text().splitlines() if ":blkio:" in line]
    require(own, f"a slow disk needs {root}")
    with ExitStack() as stack:
        disk = Disk(mount, size_bytes)
        stack.callback(disk.detach)
        device = f"{os.major(mount.stat().st_dev)}:{os.minor(mount.stat().st_dev)}"
        # Otherwise each page would be cached twice.
        subprocess.run(["losetup", "--direct-io=on", f"/dev/{Path('/sys/dev/block', device).resolve().name}"], check=True)
        for group in {root, root / own[0]}:
            limit = group / "blkio.throttle.write_bps_device"
            limit.write_text(f"{device} {bytes_per_second}")
            stack.callback(limit.write_text, f"{device} 0")
        yield disk


@contextmanager
def on_disks(cluster: Cluster, size_bytes: int) -> Iterator[dict[int, Disk]]:
    """Runs the cluster with a disk for each node. Yields the disks by node id."""
    with ExitStack() as stack:
        disks = {}
        for node in cluster.nodes:
            disk = disks[node.id] = Disk(cluster.folder / f"disk-{node.id}", size_bytes)
            stack.callback(disk.image.unlink)
            stack.callback(disk.detach)
            (disk.mount / "data").mkdir()
            node.data_dir.symlink_to(disk.mount / "data")
        stack.enter_context(cluster)
        yield disks
