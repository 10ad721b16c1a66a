# SPDX-License-Identifier: Apache-2.0
"""The files of the fixtures: one folder per release, named after its commit, and one per format that no release has yet."""

import lzma
import subprocess
from pathlib import Path

from harness import DEADLINE
from harness.redis import Redis

HERE = Path(__file__).parent
RELEASES = sorted(path.parent for path in HERE.glob("*/interface.txt"))
# The last release that wrote store format 3.
FORMAT_3 = HERE / "4c87aa7"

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


def releases_with(name: str) -> list[Path]:
    return [release for release in RELEASES if (release / name).exists()]


def folders_with(name: str) -> list[Path]:
    return sorted(path.parent for path in HERE.glob(f"*/{name}"))


def pack(folder: Path, archive: Path) -> None:
    flags = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]
    archive.write_bytes(lzma.compress(subprocess.check_output(["tar", "-c", *flags, "-C", folder, "."]), preset=9))


def unpack(archive: Path, folder: Path) -> Path:
    folder.mkdir()
    subprocess.run(["tar", "-x", "--no-same-owner", "-C", folder], input=lzma.decompress(archive.read_bytes()), check=True)
    return folder


def export_keys(redis: Redis, file: Path) -> None:
    file.write_bytes(lzma.compress(redis_cli(redis, "--raw", "EVAL", EXPORT, "0")))


def import_keys(redis: Redis, file: Path) -> None:
    commands = lzma.decompress(file.read_bytes())
    assert redis_cli(redis, commands=commands).split() == [b"1"] * len(commands.splitlines())


def redis_cli(redis: Redis, *arguments: str, commands: bytes = b"") -> bytes:
    command = ["redis-cli", "-h", redis.host, "-p", str(redis.port), *arguments]
    return subprocess.check_output(command, input=commands, timeout=DEADLINE * 4)
