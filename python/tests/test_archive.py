"""A sandbox controls the archive of a download."""

import io
import os
import random
import tarfile
from pathlib import Path

import pytest

from node_mounts import NodeMountsError
from node_mounts.sandboxes._archive import TOP, check_vacant, pack, unpack


def random_archive(rng: random.Random, outside: Path) -> io.BytesIO:
    archive, parents = io.BytesIO(), [""]
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(tarfile.TarInfo(TOP))
        for number in range(8):
            is_hostile = rng.random() < 0.05
            name = rng.choice(["..", f"{outside}/new", "../new", "n0"]) if is_hostile else f"n{number}"
            member = tarfile.TarInfo(rng.choice(parents) + name)
            member.type = rng.choice([tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.SYMTYPE, tarfile.REGTYPE])
            words = rng.choices(["..", "..", ".", "n0", "n1", "n2"], k=rng.randint(1, 3))
            member.linkname = rng.choice(["", "", "", f"{outside}/"]) + "/".join(words)
            if member.isdir() or rng.random() < 0.1:
                parents.append(f"{member.name}/")
            tar.addfile(member)
    archive.seek(0)
    return archive


def test_a_download_creates_nothing_outside_and_no_way_there(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    links = omitted = refused = 0
    for case in range(300):
        outside = tmp_path.resolve() / str(case) / "a/b/c"
        top = outside / "top"
        try:
            omitted += len(unpack(random_archive(rng, outside), top, 1000))
        except (NodeMountsError, FileExistsError):
            refused += 1
            assert os.listdir(outside) == [], case
            continue
        assert os.listdir(outside) == ["top"], case
        for directory, directories, files in os.walk(top):
            for path in (Path(directory, name) for name in directories + files):
                links += path.is_symlink()
                assert Path(os.path.realpath(path)).is_relative_to(top), case
    assert min(links, omitted, refused) > 50


def test_a_sparse_file_counts_with_its_whole_size(tmp_path: Path) -> None:
    archive, member = io.BytesIO(), tarfile.TarInfo("holes")
    member.pax_headers = {"GNU.sparse.map": "0,0", "GNU.sparse.size": str(1 << 40)}
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(tarfile.TarInfo(TOP))
        tar.addfile(member)
    archive.seek(0)
    with pytest.raises(NodeMountsError, match="max_bytes"):
        unpack(archive, tmp_path / "top", 1 << 20)
    assert os.listdir(tmp_path) == []


def archive_of(source: Path, files: int) -> bytes:
    source.mkdir(0o700)
    for number in range(files):
        (source / str(number)).write_text("content")
    archive = io.BytesIO()
    pack(source, archive)
    return archive.getvalue()


@pytest.mark.parametrize("exists", [False, True])
def test_an_archive_that_is_cut_off_creates_no_file(tmp_path: Path, exists: bool) -> None:
    archive, destination = archive_of(tmp_path / "source", 3), tmp_path / "destination"
    if exists:
        destination.mkdir()
    end_marker = archive.rindex(b"content") + tarfile.BLOCKSIZE
    for length in range(0, end_marker + 1, tarfile.BLOCKSIZE // 2):
        with pytest.raises(NodeMountsError, match="damaged archive"):
            unpack(io.BytesIO(archive[:length]), destination, 1000)
        assert os.listdir(destination) == [] if exists else not destination.exists(), length
    unpack(io.BytesIO(archive), destination, 1000)
    assert sorted(os.listdir(destination)) == ["0", "1", "2"]


def test_a_download_into_a_directory_writes_nothing_to_its_parent(tmp_path: Path) -> None:
    """The parent of a mount point is on another filesystem, and may be read-only."""
    archive, destination = archive_of(tmp_path / "source", 1), tmp_path / "destination"
    destination.mkdir()
    os.utime(tmp_path, (1, 1))
    unpack(io.BytesIO(archive), destination, 1000)
    assert (os.listdir(destination), tmp_path.stat().st_mtime) == (["0"], 1)


def test_the_copy_of_a_private_directory_is_private(tmp_path: Path) -> None:
    unpack(io.BytesIO(archive_of(tmp_path / "source", 1)), tmp_path / "copy", 1000)
    assert (tmp_path / "copy").stat().st_mode & 0o777 == 0o700


def test_a_refusal_names_what_is_in_the_way(tmp_path: Path) -> None:
    hidden = tmp_path / ".hidden"
    hidden.symlink_to("missing")
    for destination in (tmp_path, hidden):
        with pytest.raises(FileExistsError) as refusal:
            check_vacant(destination)
        assert refusal.value.filename == str(hidden)
