# SPDX-License-Identifier: Apache-2.0
"""The files of the fixtures: one folder per release, named after its commit."""

import contextlib
import lzma
import subprocess
from collections.abc import Container, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import DEADLINE
from harness.broker import ROOT
from harness.cluster import Cluster
from harness.faults.keeping import READY_SECONDS
from harness.servers.redis import Redis

FIXTURES = ROOT / "tests/releases/compatibility"
RELEASES = sorted(path.parent for path in FIXTURES.glob("*/interface.txt"))
# The last release that wrote store format 3.
FORMAT_3 = FIXTURES / "4c87aa7"
# Their fixtures lack what 0.3.0 has added.
BEFORE_0_3 = (FIXTURES / "8f472fa", FORMAT_3)
RELEASE_0_3 = FIXTURES / "acc009a"
BEFORE_0_4 = (*BEFORE_0_3, RELEASE_0_3)
RELEASE_0_4 = FIXTURES / "3dee86fe"
RELEASE_0_5 = FIXTURES / "a91f4b9c"
BEFORE_0_6 = (*BEFORE_0_4, RELEASE_0_4, RELEASE_0_5)
RELEASE_0_6 = FIXTURES / "ec5a4bff"
# They kept events and dead letters in files beside the store.
BEFORE_0_7 = (*BEFORE_0_6, RELEASE_0_6)
SINCE_0_7 = [release for release in RELEASES if release not in BEFORE_0_7]

# Prints the redis-cli commands that make every key again.
EXPORT = r"""
local function quoted(text)
  return '"' .. text:gsub('[^%w:/-]', function(char) return string.format('\\x%02x', char:byte()) end) .. '"'
end
local lines, keys = {}, redis.call('KEYS', '*')
table.sort(keys)
for _, key in ipairs(keys) do
  assert(redis.call('TTL', key) == -1)
  local is_hash = redis.call('TYPE', key).ok == 'hash'
  local items = is_hash and redis.call('HGETALL', key) or redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')
  for at = 1, #items, 2 do
    local name, value = quoted(items[at]), quoted(items[at + 1])
    table.insert(lines, table.concat(is_hash and {'HSET', quoted(key), name, value} or {'ZADD', quoted(key), value, name}, ' '))
  end
end
return lines
"""


class ClusterApart(Cluster):
    """A node remembers its peers' addresses. These are loopback addresses on which no other test listens."""

    def host(self, place: int) -> str:
        return f"127.84.72.{place + 1}"


def releases_with(name: str) -> list[Path]:
    return [release for release in RELEASES if (release / name).exists()]


def each_release(name: str, *duplicates: Path, among: Container[Path] = RELEASES) -> pytest.MarkDecorator:
    """Runs a test for each `release` with this fixture. Only the full tier has `duplicates`, whose format another one covers."""
    releases = [each for each in releases_with(name) if each in among]
    cases = [pytest.param(each, id=each.name, marks=[pytest.mark.full] * (each in duplicates)) for each in releases]
    assert cases, f"no release has {name}"
    return pytest.mark.parametrize("release", cases)


def pack(folder: Path, archive: Path) -> None:
    flags = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]
    archive.write_bytes(lzma.compress(subprocess.check_output(["tar", "-c", *flags, "-C", folder, "."]), preset=9))


def unpack(archive: Path, folder: Path) -> Path:
    folder.mkdir()
    subprocess.run(["tar", "-x", "--no-same-owner", "-C", folder], input=lzma.decompress(archive.read_bytes()), check=True)
    return folder


@contextlib.contextmanager
def three_nodes(folder: Path, *, kind: type[Cluster] = Cluster, absent: int = 0, **settings: object) -> Iterator[Cluster]:
    """The ready cluster of an unpacked fixture, which is killed at the end. Its last `absent` nodes stay down."""
    cluster = kind(0, places=3, directory=folder, **settings)
    try:
        # No node is up before it has found a majority.
        with ThreadPoolExecutor(3) as pool:
            cluster.nodes.extend(pool.map(lambda place: cluster.spawn(place, start_seconds=READY_SECONDS), range(3 - absent)))
        cluster.await_ready(seconds=READY_SECONDS)
        yield cluster
        assert not any(node.panicked for node in cluster.nodes)
    finally:
        cluster.kill()
        print(*(node.log_tail(25) for node in cluster.nodes), sep="\n")


def export_keys(redis: Redis, file: Path) -> None:
    file.write_bytes(lzma.compress(redis_cli(redis, "--raw", "EVAL", EXPORT, "0")))


def import_keys(redis: Redis, file: Path) -> None:
    commands = lzma.decompress(file.read_bytes())
    assert redis_cli(redis, commands=commands).split() == [b"1"] * len(commands.splitlines())


def redis_cli(redis: Redis, *arguments: str, commands: bytes = b"") -> bytes:
    command = ["redis-cli", "-h", redis.host, "-p", str(redis.port), *arguments]
    return subprocess.check_output(command, input=commands, timeout=DEADLINE * 4)
