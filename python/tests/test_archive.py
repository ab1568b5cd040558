"""A sandbox controls the archive of a download."""

import io
import os
import random
import tarfile
from pathlib import Path

import pytest

from node_mounts import NodeMountsError
from node_mounts.sandboxes._archive import unpack


def random_archive(seed: int, outside: Path) -> io.BytesIO:
    rng = random.Random(seed)
    archive, parents = io.BytesIO(), [""]
    with tarfile.open(fileobj=archive, mode="w") as tar:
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


def test_a_download_creates_nothing_outside_and_no_way_there(tmp_path: Path) -> None:
    links = omitted = refused = 0
    for seed in range(300):
        outside = tmp_path.resolve() / str(seed) / "a/b/c"
        top = outside / "top"
        try:
            omitted += len(unpack(random_archive(seed, outside), top, 1000))
        except (NodeMountsError, FileExistsError):
            refused += 1
            assert os.listdir(outside) == [], seed
            continue
        assert os.listdir(outside) == ["top"], seed
        for directory, directories, files in os.walk(top):
            for path in (Path(directory, name) for name in directories + files):
                links += path.is_symlink()
                assert Path(os.path.realpath(path)).is_relative_to(top), seed
    assert min(links, omitted, refused) > 50


def test_a_sparse_file_counts_with_its_whole_size(tmp_path: Path) -> None:
    archive, member = io.BytesIO(), tarfile.TarInfo("holes")
    member.pax_headers = {"GNU.sparse.map": "0,0", "GNU.sparse.size": str(1 << 40)}
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(member)
    archive.seek(0)
    with pytest.raises(NodeMountsError, match="max_bytes"):
        unpack(archive, tmp_path / "top", 1 << 20)
    assert os.listdir(tmp_path) == []
