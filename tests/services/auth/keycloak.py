# SPDX-License-Identifier: Apache-2.0
"""A real Keycloak on loopback, with the realm `plant`. `scripts/test/install.sh keycloak FOLDER` fetches it."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import urllib.request
from urllib.parse import urlencode

from harness import DEADLINE, Deadline
from harness.broker import TARGET
from harness.ports import free_ports
from harness.transport import LOOPBACK

HOME = TARGET / "test-keycloak"
# It compiles its configuration at the first start.
START_SECONDS = DEADLINE * 40
SECRET = "a-secret"
AUDIENCE = ("oidc-audience-mapper", {"included.custom.audience": "mqtt"})


def claim(name, value, kind="String"):
    """A mapper. Keycloak nests a name that has dots."""
    return "oidc-hardcoded-claim-mapper", {"claim.name": name, "claim.value": value, "jsonType.label": kind}


class Keycloak:
    """Up when the constructor returns."""

    def __init__(self, directory):
        assert HOME.exists(), "Keycloak is not installed; scripts/test.sh --full auth installs it"
        # it writes into its own folder
        home = shutil.copytree(HOME, directory / "keycloak")
        (self.port,) = free_ports(1)
        self.url = f"http://{LOOPBACK}:{self.port}"
        self.issuer, self._priority = f"{self.url}/realms/plant", 100
        command = [home / "bin/kc.sh", "start-dev", f"--http-host={LOOPBACK}", f"--http-port={self.port}", "--cache=local"]
        env = {"KC_BOOTSTRAP_ADMIN_USERNAME": "admin", "KC_BOOTSTRAP_ADMIN_PASSWORD": SECRET}
        env["JAVA_OPTS"] = "-Xmx600m -XX:+UseSerialGC -XX:TieredStopAtLevel=1"
        log = directory / "keycloak.log"
        with log.open("w") as output:
            self._process = subprocess.Popen(command, env=os.environ | env, stdout=output, stderr=output, start_new_session=True)
        try:
            deadline = Deadline("Keycloak listens", START_SECONDS)
            while "Listening on" not in log.read_text():
                assert self._process.poll() is None, log.read_text()
                deadline.pause()
            self._admin_token = self._log_in()
            self.admin("PUT", "/master", {"accessTokenLifespan": 3600})
            self._admin_token = self._log_in()
            self.admin("POST", "", {"realm": "plant", "enabled": True, "accessTokenLifespan": 3600})
        except BaseException:
            self.close()
            raise

    def _request(self, method, path, body, headers):
        request = urllib.request.Request(self.url + path, body, headers, method=method)
        with urllib.request.urlopen(request, timeout=DEADLINE * 8) as answer:
            return json.loads(answer.read() or "null")

    def _token(self, realm, **form):
        path = f"/realms/{realm}/protocol/openid-connect/token"
        return self._request("POST", path, urlencode(form).encode(), {})["access_token"]

    def _log_in(self):
        return self._token("master", grant_type="password", client_id="admin-cli", username="admin", password=SECRET)

    def admin(self, method, path, body=None):
        headers = {"Authorization": f"Bearer {self._admin_token}", "Content-Type": "application/json"}
        return self._request(method, f"/admin/realms{path}", body and json.dumps(body).encode(), headers)

    def add_device(self, name, *mappers, role=None):
        """A client with a service account."""
        mappers = [
            {
                "name": str(at),
                "protocol": "openid-connect",
                "protocolMapper": kind,
                "config": config | {"access.token.claim": "true"},
            }
            for at, (kind, config) in enumerate(mappers)
        ]
        client = {"id": name, "clientId": name, "secret": SECRET, "serviceAccountsEnabled": True, "protocolMappers": mappers}
        self.admin("POST", "/plant/clients", client)
        if role:
            self.admin("POST", "/plant/roles", {"name": role})
            account = self.admin("GET", f"/plant/clients/{name}/service-account-user")["id"]
            self.admin("POST", f"/plant/users/{account}/role-mappings/realm", [self.admin("GET", f"/plant/roles/{role}")])

    def user(self, name):
        """A device's user name, and a new token as its password."""
        return name, self._token("plant", grant_type="client_credentials", client_id=name, client_secret=SECRET)

    def rotate(self):
        """Signs with a new key from now on. The old ones stay in the set."""
        self._priority += 1
        config = {"priority": [str(self._priority)], "algorithm": ["RS256"]}
        key = {"name": f"key-{self._priority}", "providerId": "rsa-generated", "providerType": "org.keycloak.keys.KeyProvider"}
        self.admin("POST", "/plant/components", key | {"config": config})

    def withdraw(self, key_id):
        (key,) = (key for key in self.admin("GET", "/plant/keys")["keys"] if key["kid"] == key_id)
        self.admin("DELETE", f"/plant/components/{key['providerId']}")

    def close(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
