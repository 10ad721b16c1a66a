#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Starts Kubernetes with one node, as services of the box in which this script runs. Its programs must be on the PATH.

set -euo pipefail

[ "$(systemd-detect-virt --container)" = systemd-nspawn ] || { echo "start.sh changes the network, so it runs only in a box" >&2; exit 1; }

here=$(dirname "$(realpath "$0")")
node=10.77.0.1
mkdir -p /srv/kubernetes/sysctl /srv/kubelet /var/lib/kubelet /etc/cni/net.d /root/.kube
cd /srv/kubernetes

# Nobody has the gateway's address. Without a default route, the node would not try to reach a Service.
ip link add node0 type bridge
ip address add $node/24 dev node0
ip link set node0 up
ip route add default via 10.77.0.254 dev node0
sysctl -qw net.ipv4.ip_forward=1
cp "$here/pods.conflist" /etc/cni/net.d/

mount --make-rshared /
mount --bind /srv/kubelet /var/lib/kubelet
# The kubelet wants to set these for the whole machine, and gets private files in their place.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  key=${setting%=*}
  echo "${setting#*=}" >"sysctl/${key##*/}"
  mount --bind "sysctl/${key##*/}" "/proc/sys/$key"
done
[ -e /dev/kmsg ] || ln -s null /dev/kmsg

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout api.key -out api.crt -days 3 \
  -subj /CN=api -addext subjectAltName=IP:$node
openssl genrsa -out accounts.key 2048
token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" >tokens.csv
kubectl config set-cluster box --server=https://$node:6443 --certificate-authority="$PWD/api.crt"
kubectl config set-credentials admin --token="$token"
kubectl config set-context box --cluster=box --user=admin
kubectl config use-context box
cp /root/.kube/config kubeconfig

serve() {
  systemd-run --quiet --unit="kubernetes-$1" -p Restart=always -p RestartSec=3 -p Delegate=yes -p KillMode=process "$@"
}

serve containerd --config="$here/containerd.toml"
serve etcd --data-dir="$PWD/etcd"
serve kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=$node --service-cluster-ip-range=10.96.0.0/24 \
  --tls-cert-file="$PWD/api.crt" --tls-private-key-file="$PWD/api.key" --token-auth-file="$PWD/tokens.csv" --authorization-mode=RBAC \
  --service-account-key-file="$PWD/accounts.key" --service-account-signing-key-file="$PWD/accounts.key" \
  --service-account-issuer=https://$node:6443 --kubelet-preferred-address-types=InternalIP
until kubectl get --raw /readyz >/dev/null 2>&1; do sleep 2; done

login=--kubeconfig=$PWD/kubeconfig
serve kube-controller-manager "$login" --leader-elect=false --secure-port=0 --root-ca-file="$PWD/api.crt" --node-monitor-grace-period=300s
serve kube-scheduler "$login" --leader-elect=false --secure-port=0
serve kubelet "$login" --config="$here/kubelet.yml" --node-ip=$node
# The zeros leave the machine's connection tracking as it is.
serve kube-proxy "$login" --proxy-mode=nftables --cluster-cidr=10.88.0.0/24 --oom-score-adj=0 \
  --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0
serve coredns -conf "$here/Corefile"
