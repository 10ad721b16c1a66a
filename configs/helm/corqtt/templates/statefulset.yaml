{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- if eq .Values.mode "cluster" }}
{{- if not (has (int .Values.replicaCount) (untilStep 1 32 2)) }}
  {{- fail "replicaCount must be an odd number from 1 to 31 in a cluster" }}
{{- end }}
{{- if not .Values.persistence.enabled }}
  {{- fail "a cluster needs persistence.enabled for its Raft logs" }}
{{- end }}
{{- if not .Values.restore }}
{{- $pod := include "corqtt.pod" . }}
{{- /* Kubernetes would stop pod 0 together with the surplus pods, which then have nobody to hand over to. */}}
{{- if eq (int .Values.replicaCount) 1 }}
  {{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "corqtt.fullname" .) }}
  {{- if and (gt (dig "spec" "replicas" 0 $live | int) 1) (ne (dig "metadata" "annotations" "checksum/pod" "" $live) (sha256sum $pod)) }}
    {{- fail "this upgrade lowers replicaCount to 1 and restarts the remaining pod: make the other changes first, and then change replicaCount alone" }}
  {{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
{{ include "corqtt.metadata" (list . "" (dict "checksum/pod" (sha256sum $pod))) }}
spec:
  replicas: {{ int .Values.replicaCount }}
  serviceName: {{ include "corqtt.fullname" . }}-headless
  {{- /* No pod is ready before a majority runs. */}}
  podManagementPolicy: Parallel
  {{- /* Time for a restarted node to link to all others before the next one stops. */}}
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "corqtt.selector" . | nindent 6 }}
  template: {{- $pod | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- with .Values.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec: {{- include "corqtt.claim" .Values.persistence | nindent 8 }}
{{- end }}
---
apiVersion: v1
kind: Service
{{ include "corqtt.metadata" (list . "-headless" (dig "headless" "annotations" dict .Values.service)) }}
spec:
  clusterIP: None
  {{- /* Pods must find each other in order to become ready. */}}
  publishNotReadyAddresses: true
  selector: {{- include "corqtt.selector" . | nindent 4 }}
  ports:
    - {name: gossip, port: {{ int .Values.cluster.gossipPort }}, protocol: TCP}
    - {name: gossip-udp, port: {{ int .Values.cluster.gossipPort }}, protocol: UDP}
    - {name: links, port: {{ int .Values.cluster.grpcPort }}, protocol: UDP}
{{- if .Values.cluster.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "corqtt.metadata" (list . "" dict) }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "corqtt.selector" . | nindent 6 }}
{{- end }}
{{- end }}
