#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# root.sh FOLDER: writes the root file system that all boxes share, unless this version of the script has written it already.

set -euo pipefail

root=$1
cmp -s "$0" "$root/made-by.sh" && exit

# Mounts and processes of debootstrap end with this script, even if it is killed.
[ $$ -eq 1 ] || exec unshare --pid --fork --kill-child --mount-proc "$0" "$root"

rm -rf --one-file-system "$root"
mkdir -p "$root"
eatmydata debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,eatmydata trixie "$root" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"}

mount -t proc proc "$root/proc"
env -u TMPDIR chroot "$root" sh -eu <<'END'
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
DEBIAN_FRONTEND=noninteractive eatmydata apt-get install -qy --no-install-recommends \
  busybox-static ca-certificates containerd containernetworking-plugins curl docker-buildx docker-cli docker-compose docker.io \
  iproute2 iptables libnss-systemd mosquitto-clients nftables procps runc sudo tzdata </dev/null
apt-get clean
rm /usr/sbin/policy-rc.d

systemctl disable docker.service docker.socket containerd.service
# These would change the kernel that the box shares with the machine, or wait for a console.
systemctl mask systemd-binfmt systemd-sysctl systemd-modules-load systemd-firstboot console-getty
systemctl mask apt-daily.timer apt-daily-upgrade.timer fstrim.timer
# overlay2 cannot lie on the box's own overlay.
mkdir -p /etc/docker
echo '{"data-root": "/srv/docker"}' >/etc/docker/daemon.json
echo box >/etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 box\n::1 localhost\n' >/etc/hosts
: >/etc/machine-id
: >/etc/resolv.conf
END
cp "$0" "$root/made-by.sh"
