# SPDX-License-Identifier: Apache-2.0
"""tinyproxy, which wants a login and tunnels to one port."""

import socket
import subprocess

from harness import Deadline
from harness.ports import free_ports
from harness.transport import LOOPBACK


class Proxy:
    def __init__(self, directory, target_port, login):
        (port,) = free_ports(1)
        self.address, self._log = f"{LOOPBACK}:{port}", directory / "tinyproxy.log"
        conf = directory / "tinyproxy.conf"
        lines = [f"Port {port}", f"Listen {LOOPBACK}", f"ConnectPort {target_port}", f"BasicAuth {login.replace(':', ' ')}"]
        conf.write_text("\n".join([*lines, f'LogFile "{self._log}"', "LogLevel Connect", ""]))
        self._process, deadline = subprocess.Popen(["tinyproxy", "-d", "-c", conf]), Deadline("the proxy listens")
        while True:
            with socket.socket() as probe:
                if probe.connect_ex((LOOPBACK, port)) == 0:
                    return
            deadline.pause()

    @property
    def log(self):
        return self._log.read_text()

    def close(self):
        self._process.kill()
        self._process.wait()
