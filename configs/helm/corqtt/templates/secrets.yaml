{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- if and .Values.secret.create (not .Values.secret.existingSecret) }}
---
apiVersion: v1
kind: Secret
{{ include "corqtt.metadata" (list . "" dict) }}
data:
  {{- range $file, $text := .Values.secret.data }}
  {{ $file | quote }}: {{ toString $text | b64enc | quote }}
  {{- else }} {}
  {{- end }}
{{- end }}
{{- if and (eq .Values.mode "cluster") (not .Values.cluster.existingSecret) }}
---
apiVersion: v1
kind: Secret
{{ include "corqtt.metadata" (list . "-cluster" (dict "helm.sh/resource-policy" "keep")) }}
data:
  secret: {{ include "corqtt.keptSecret" (list . (printf "%s-cluster" (include "corqtt.fullname" .)) "secret") | b64enc | quote }}
{{- end }}
