{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- /* In place of the brokers, a pod that fills the first broker's volume from a backup on its standard input. */}}
{{- if .Values.restore }}
{{- if not .Values.persistence.enabled }}{{ fail "restore needs persistence.enabled" }}{{ end }}
{{- $name := include "corqtt.fullname" . }}
{{- $pod := include "corqtt.task" (list . "restore") | fromYaml }}
{{- $container := first $pod.spec.containers }}
{{- $settings := include "corqtt.settings" . | fromYaml }}
{{- $users := dig "auth" "conf-path" "" $settings | default (get $settings "auth-path") | toString }}
{{- /* A users file is writable only on the volume. */}}
{{- $command := hasPrefix "/data/" $users | ternary (list "restore" "-") (list "restore" "-" "--keep-users") }}
{{- $_ := merge (set $container "args" (concat $command $container.args)) (dict "stdin" true "stdinOnce" true) }}
{{- if eq .Values.mode "cluster" }}
{{- $claim := printf "data-%s-0" $name }}
{{- $_ := set $pod.spec "volumes" (append $pod.spec.volumes (dict "name" "data" "persistentVolumeClaim" (dict "claimName" $claim))) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- /* The StatefulSet finds the claim by this name. */}}
  name: {{ $claim }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "corqtt.labels" . | nindent 4 }}
  annotations: {{- merge (dict "helm.sh/resource-policy" "keep") (.Values.persistence.annotations | default dict) | toYaml | nindent 4 }}
spec: {{- include "corqtt.claim" .Values.persistence | nindent 2 }}
{{- end }}
---
apiVersion: v1
kind: Pod
metadata: {{- merge (dict "name" (printf "%s-restore" $name) "namespace" .Release.Namespace) $pod.metadata | toYaml | nindent 2 }}
spec: {{- toYaml $pod.spec | nindent 2 }}
{{- end }}
