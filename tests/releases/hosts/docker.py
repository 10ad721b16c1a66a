# SPDX-License-Identifier: Apache-2.0
"""Docker in a box, and the image from a release's Dockerfile. Nothing can be pulled, so both of its base images are replaced."""

import re
import shutil

from releases.hosts.releases import output

# What the distroless image has and sets, as far as the broker can notice it.
BASE = """
mkdir -p etc/ssl/certs home/nonroot root usr/bin usr/share
mkdir -m 1777 tmp
chown 65532:65532 home/nonroot
cp /etc/ssl/certs/ca-certificates.crt etc/ssl/certs/
cp -r /usr/share/zoneinfo usr/share/
printf 'root:x:0:0:root:/root:/sbin/nologin\\nnonroot:x:65532:65532:nonroot:/home/nonroot:/sbin/nologin\\n' > etc/passwd
printf 'root:x:0:\\nnonroot:x:65532:\\n' > etc/group
echo 'hosts: files dns' > etc/nsswitch.conf
tar -c . | docker import --change 'USER 65532' --change 'WORKDIR /home/nonroot' \
  --change 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' \
  --change 'ENV SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt' - \
"""


def build_image(box, release):
    """Starts Docker, and gives the box `release.clone` and `release.image`."""
    box.run("systemctl enable --now docker")
    release.copy_to(box)
    dockerfile = (release.tree / "configs/docker/Dockerfile").read_text()
    base, build = f"/srv/base-{release.version}", f"/srv/build-{release.version}"

    for library in re.findall(r"(/\S+) \(0x", output("ldd", release.binary)):
        box.path(base + library).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, box.path(base + library))
    box.run(f"cd {base}; {BASE} {re.findall(r'^FROM (.+)', dockerfile, re.MULTILINE)[-1]}")

    # The folders and links of the build stage, without its compiler.
    steps = [step.replace(" /out/", " out/") for step in re.findall(r"&& ((?:mkdir|ln) [^\\\n]+)", dockerfile)]
    box.run("; ".join([f"mkdir {build}", f"cd {build}", *steps]))
    output("strip", "-o", box.path(f"{build}/out/corqtt"), release.binary)
    box.run(f"cd {release.clone}; docker build -f configs/docker/Dockerfile --build-context build={build} -t {release.image} .")
    box.run(f"rm -r {base} {build}")
