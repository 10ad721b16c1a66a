# SPDX-License-Identifier: Apache-2.0
"""Instructions per delivered message of one or more brokers, counted by callgrind.

    scripts/measure.sh instructions --load 'p2p --qos=0' old=path/to/corqtt 'new=target/release/corqtt --some-flag'

Each broker runs with one shard and a new store under each load of corqtt-bench (CORQTT_BENCH). The count begins
when the broker is ready. Ratios refer to the first broker. Needs valgrind and strace.
"""

import argparse
import json
import os
import re
import shlex
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from callgrind import add_dashboard_user, counting, instructions_during

LOADS = ["p2p --qos=0", "p2p --qos=1", "fan-out --qos=0"]
START_SECONDS = 60


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def fetch(port: int, path: str, method: str = "GET") -> str:
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", method=method)
    with urllib.request.urlopen(request, timeout=START_SECONDS) as answer:
        return answer.read().decode()


def await_ready(broker: subprocess.Popen, http: int) -> None:
    end = time.monotonic() + START_SECONDS
    while broker.poll() is None and time.monotonic() < end:
        try:
            fetch(http, "/readyz")
        except OSError:
            time.sleep(0.1)
        else:
            return
    sys.exit(f"the broker did not start: {shlex.join(broker.args)}")


def settings(name: str, tcp: int, arguments: argparse.Namespace) -> dict:
    listener: dict = {"address": f"127.0.0.1:{tcp}"}
    if name == arguments.in_tenant:
        listener["tenant"] = "acme"
    return {"mqtt": {"listeners": [listener]}, "dashboard": {"require-login": False}}


def measure(name: str, command: str, load: str, bench: str, arguments: argparse.Namespace) -> float:
    """Instructions of all threads of the broker per message that it sent."""
    tcp, http = free_port(), free_port()
    flags = ["--shards=1", "--runtime=epoll", f"--storage-way={arguments.storage_way}", "--level=error", "--ws=off"]
    with tempfile.TemporaryDirectory() as directory:
        conf = Path(directory, "corqtt.yml")
        conf.write_text(json.dumps(settings(name, tcp, arguments)))
        add_dashboard_user(shlex.split(command)[0], Path(directory, "store/dashboard/users.json"))
        flags += [f"--conf={conf}", f"--http=127.0.0.1:{http}", f"--storage-path={directory}/store"]
        counts = Path(directory, "callgrind.out")
        with subprocess.Popen([*counting(counts), *shlex.split(command), *flags]) as broker:
            try:
                await_ready(broker, http)
                if name == arguments.in_tenant:
                    fetch(http, "/api/v1/tenants/acme", "PUT")
                run = [f"--target=broker=127.0.0.1:{tcp}", "--warmup=0", f"--duration={arguments.seconds}", "--stall=60"]
                words = [bench, *shlex.split(load), *run]
                instructions = instructions_during(
                    lambda: subprocess.run(words, check=True, stdout=subprocess.DEVNULL), broker.pid, counts
                )
                messages = re.search(r"^messages_sent (\d+)$", fetch(http, "/metrics"), re.MULTILINE)
            finally:
                broker.kill()
    if not messages:
        sys.exit("the broker's metrics lack messages_sent")
    return instructions / int(messages[1])


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="scripts/measure.sh instructions", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("brokers", nargs="+", metavar="NAME=COMMAND")
    parser.add_argument("--load", action="append", help=f"a command of corqtt-bench, repeatable; default: {LOADS}")
    parser.add_argument("--in-tenant", metavar="NAME", help="the clients of this broker are in a tenant")
    parser.add_argument("--seconds", type=float, default=3, help="of each load")
    parser.add_argument("--storage-way", choices=("memory", "fjall", "redb"), default="memory")
    arguments = parser.parse_args()
    bench = os.environ["CORQTT_BENCH"]
    for load in arguments.load or LOADS:
        print(load)
        first = None
        for broker in arguments.brokers:
            name, _, command = broker.partition("=")
            instructions = measure(name, command, load, bench, arguments)
            first = first or instructions
            print(f"  {name:12} {instructions:8.1f} instructions per message  {instructions / first:.3f}", flush=True)


if __name__ == "__main__":
    main()
