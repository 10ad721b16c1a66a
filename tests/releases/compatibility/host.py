# SPDX-License-Identifier: Apache-2.0
"""The folder `data` of a systemd service whose host had another name: `.node-name`, and the keys of an identity provider.

Writing it needs root. Fixtures are written once, so the names here must not change.
"""

import contextlib
import re
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import yaml

from harness import V5
from harness.auth.deployment import killed
from harness.auth.sources import settings_with
from harness.broker import SpawnedBroker
from harness.servers.provider import KEYS, Provider
from harness.sessions import admitted, leave, resumed
from harness.waiting import await_fact
from harness.wire import persistent
from releases.compatibility.content import CENTURY, FOREVER

ARCHIVE = "host.tar.xz"
HOST = "former-host"
KEY_SET = f"data/{HOST}/token-keys-staff.json"
# It stands for the provider's URL, whose port is free only in one run.
PLACEHOLDER = "<url>"


@contextlib.contextmanager
def running(folder: Path, provider: Provider, prefix: Sequence[str] = ()) -> Iterator[SpawnedBroker]:
    """The broker is killed at the end."""
    conf = settings_with(folder.parent, staff=("jwt", {"jwks-url": provider.url(KEYS), "issuer": [], "audience": "mqtt"}))
    prefix = (*prefix, "env", f"--chdir={folder}", f"STATE_DIRECTORY={folder}")
    broker = SpawnedBroker(conf=yaml.safe_dump(conf), prefix=prefix, arguments=["--storage-way=fjall"], level="info")
    try:
        yield broker
    finally:
        broker.kill()


def login(folder: Path) -> dict:
    return {"username": "ann", "password": (folder / "token").read_bytes(), **persistent(V5, FOREVER)}


def replace_in_key_set(folder: Path, old: str, new: str) -> None:
    (folder / KEY_SET).write_text((folder / KEY_SET).read_text().replace(old, new))


def write(folder: Path) -> None:
    folder.mkdir()
    named_host = ("unshare", "--uts", "sh", "-c", f'hostname {HOST} && exec "$@"', "sh")
    with contextlib.closing(Provider()) as provider, running(folder, provider, named_host) as broker:
        (folder / "token").write_text(provider.user(exp=int(time.time()) + CENTURY)[1])
        device, _ = admitted(broker, V5, "device", **login(folder))
        device.subscribe("queued", 1)
        leave(device)
        publisher, _ = admitted(broker, V5, "publisher", **login(folder))
        assert publisher.publish("queued", b"queued", qos=1).reason == 0
        await_fact((folder / KEY_SET).exists, "the keys are stored")
    replace_in_key_set(folder, provider.url(KEYS), PLACEHOLDER)


def verify(folder: Path) -> None:
    """Only the name leads to the store. The provider is down, so only the stored keys admit the token."""
    with contextlib.closing(Provider()) as provider, killed(provider):
        replace_in_key_set(folder, PLACEHOLDER, provider.url(KEYS))
        # A set expires seven days after its fetch, whose time the file has from 0.7.0 on.
        for fetched in re.findall(r'"fetched":\d+', (folder / KEY_SET).read_text()):
            replace_in_key_set(folder, fetched, f'"fetched":{int(time.time())}')
        with running(folder, provider) as broker:
            assert resumed(broker, V5, "device", **login(folder)).expect_message().payload == b"queued"
