# SPDX-License-Identifier: Apache-2.0
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/pods/containerd.sock
# Only the box can reach the kubelet.
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.77.0.1]
clusterDomain: cluster.local
resolvConf: ""
# A changed Secret or ConfigMap reaches the pods after this time, instead of after a minute.
syncFrequency: 15s
# A box may have no cgroup controllers, and shares the machine's disk.
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
oomScoreAdj: 0
localStorageCapacityIsolation: false
evictionHard: {}
imageGCHighThresholdPercent: 100
featureGates: {KubeletInUserNamespace: true}
