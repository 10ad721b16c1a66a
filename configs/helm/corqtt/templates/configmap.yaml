{{- /* SPDX-License-Identifier: Apache-2.0 */}}
apiVersion: v1
kind: ConfigMap
{{ include "corqtt.metadata" (list . "" dict) }}
data:
  {{- $settings := include "corqtt.settings" . }}
  {{- if eq .Values.mode "cluster" }}
  {{- /* A file per pod: the image has no shell that could tell pod 0 from the others. */}}
  {{- range until (int .Values.replicaCount) }}
  {{- $pod := printf "%s-%d" (include "corqtt.fullname" $) . }}
  {{- $own := dict "cluster" (dict "node-name" $pod "raft-bootstrap" (eq . 0)) }}
  {{ $pod }}.yml: | {{- mergeOverwrite (fromYaml $settings) $own | toYaml | nindent 4 }}
  {{- end }}
  {{- else }}
  config.yml: | {{- $settings | nindent 4 }}
  {{- end }}
