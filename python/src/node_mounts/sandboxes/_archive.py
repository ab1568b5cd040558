"""Converts between a local directory and a tar. A sandbox controls every byte of the tars that it sends."""

import errno
import os
import shutil
import stat
import tarfile
from itertools import dropwhile
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO

from .._errors import NodeMountsError, invalid_argument, mount_error

COPY_BYTES = 1 << 20
# The first member of an archive, which has the mode of the directory itself.
TOP = "."


def pack(source: Path, archive: IO[bytes]) -> None:
    """Omits sockets, FIFOs and devices. Hard links become separate files."""
    with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as tar:
        top = tarfile.TarInfo(TOP)
        top.type, top.mode = tarfile.DIRTYPE, stat.S_IMODE(source.stat().st_mode)
        tar.addfile(top)
        _pack_children(tar, str(source), "")


def _pack_children(tar: tarfile.TarFile, directory: str, prefix: str) -> None:
    with os.scandir(directory) as listing:
        entries = list(listing)
    for entry in entries:
        status = entry.stat(follow_symlinks=False)
        member = tarfile.TarInfo(prefix + entry.name)
        member.mode = stat.S_IMODE(status.st_mode)
        if stat.S_ISDIR(status.st_mode):
            member.type = tarfile.DIRTYPE
            tar.addfile(member)
            _pack_children(tar, entry.path, f"{member.name}/")
        elif stat.S_ISLNK(status.st_mode):
            member.type, member.linkname = tarfile.SYMTYPE, os.readlink(entry.path)
            tar.addfile(member)
        elif stat.S_ISREG(status.st_mode):
            with open(entry.path, "rb") as file:
                member.size = os.fstat(file.fileno()).st_size
                tar.addfile(member, file)


def check_vacant(destination: Path, staging: Path | None = None) -> None:
    """A download never replaces a local file. The error names it, because a killed download leaves a hidden one."""
    for path in destination.iterdir() if destination.is_dir() else [destination]:
        if path != staging and os.path.lexists(path):
            raise FileExistsError(errno.EEXIST, "The destination must be new, or an empty directory", str(path))


def too_large(max_bytes: int) -> NodeMountsError:
    remedy = "Pass a higher max_bytes=, or a subdirectory."
    return invalid_argument("max_bytes", f"the directory's archive has more than {max_bytes} bytes", remedy=remedy)


def unpack(archive: IO[bytes], destination: Path, max_bytes: int) -> list[str]:
    """Creates the destination whole or not at all, and returns the entries that it omits.

    tarfile's own extraction follows symlinks, and its filters have been bypassed (CVE-2025-4517).
    """
    destination = destination.resolve()
    destination.parent.mkdir(parents=True, exist_ok=True)
    exists = destination.is_dir()  # it may be a mount point or the working directory, so it must stay
    with TemporaryDirectory(prefix=".node-mounts-download-", dir=destination if exists else destination.parent) as temp:
        top = Path(temp, "top")
        try:
            with tarfile.open(fileobj=archive, mode="r:") as tar:
                omitted = _unpack_members(tar, top, max_bytes)
                archive.seek(tar.offset)
                if archive.read(tarfile.BLOCKSIZE) != bytes(tarfile.BLOCKSIZE):  # tarfile also stops at a bad header
                    raise tarfile.ReadError("its end is missing")
        except tarfile.TarError as error:
            raise mount_error("FileFailed", f"the sandbox has sent a damaged archive: {error}") from error
        check_vacant(destination, staging=Path(temp))
        if exists:
            for child in top.iterdir():
                child.rename(destination / child.name)
        else:
            top.rename(destination)
    return omitted


def _unpack_members(tar: tarfile.TarFile, top: Path, max_bytes: int) -> list[str]:
    """Creates each entry in a directory that it has created itself, and opens nothing that exists."""
    members = iter(tar)
    first = next(members, None)
    if not first or first.name != TOP:
        raise tarfile.ReadError("it does not start with its directory")
    top.mkdir(first.mode & 0o777 | 0o700)
    directories, omitted, size = {"": top}, [], 0
    for member in members:
        parent, _, name = member.name.rpartition("/")
        if parent not in directories or name in ("", ".", "..") or Path(name).name != name:
            raise tarfile.ReadError(f"{member.name!r} is in none of its directories")
        path = directories[parent] / name
        if (size := size + member.size) > max_bytes:  # a sparse file is larger than its part of the archive
            raise too_large(max_bytes)
        if member.isdir():
            path.mkdir(member.mode & 0o777 | 0o700)
            directories[member.name] = path
        elif member.issym() and _stays_inside(member.linkname, len(path.relative_to(top).parts) - 1):
            path.symlink_to(member.linkname)
        elif member.issym() or member.isfifo():  # which stands for whatever the sandbox has omitted
            omitted.append(member.name)
        elif member.isreg() and (content := tar.extractfile(member)):
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
            with open(os.open(path, flags, member.mode & 0o777 | 0o600), "wb") as file:
                shutil.copyfileobj(content, file, COPY_BYTES)
        else:
            raise tarfile.ReadError(f"{member.name!r} is no file, directory or symlink")
    return omitted


def _stays_inside(target: str, depth: int) -> bool:
    """Accepts ".." only at the start. Elsewhere, it could follow another symlink, and start from any depth."""
    parts = Path(target).parts
    rest = list(dropwhile(lambda part: part == "..", parts))
    return bool(target) and not Path(target).anchor and ".." not in rest and len(parts) - len(rest) <= depth
