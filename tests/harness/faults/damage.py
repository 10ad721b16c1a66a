# SPDX-License-Identifier: Apache-2.0
"""What a bad disk does to a file."""

import os

BLOCK_BYTES = 4096


def used_offset(path, random):
    """The offset of a byte that is not zero, so that room which is only allocated is spared; `None` if there is none."""
    data = path.read_bytes()
    blocks = [at for at in range(0, len(data), BLOCK_BYTES) if any(data[at : at + BLOCK_BYTES])]
    if not blocks:
        return None
    block = random.choice(blocks)
    return random.choice([at for at in range(block, min(block + BLOCK_BYTES, len(data))) if data[at]])


def flip(path, offset):
    with path.open("r+b", buffering=0) as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1 << offset % 8]), offset)


def zero(path, offset):
    start = offset - offset % BLOCK_BYTES
    with path.open("r+b", buffering=0) as file:
        os.pwrite(file.fileno(), bytes(min(BLOCK_BYTES, path.stat().st_size - start)), start)


HARMS = {"flip": flip, "zero": zero, "truncate": os.truncate, "delete": lambda path, _: path.unlink()}


def harm(path, how, random):
    """Damages a file in one of the `HARMS`, and says where. A file without data can only be cut or deleted."""
    offset = used_offset(path, random)
    if offset is not None or how in ("truncate", "delete"):
        HARMS[how](path, offset or 0)
    return f"{how} {path} at {offset}"
