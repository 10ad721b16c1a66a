{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- if and .Values.secret.create (not .Values.secret.existingSecret) }}
---
apiVersion: v1
kind: Secret
{{ include "corqtt.metadata" (list . "" dict) }}
data: {{- include "corqtt.secretFiles" . | nindent 2 }}
{{- end }}
{{- if and (eq .Values.mode "cluster") (not .Values.cluster.existingSecret) }}
---
apiVersion: v1
kind: Secret
{{ include "corqtt.metadata" (list . "-cluster" (dict "helm.sh/resource-policy" "keep")) }}
{{- $name := printf "%s-cluster" (include "corqtt.fullname" .) }}
{{- $found := lookup "v1" "Secret" .Release.Namespace $name }}
{{- /* `helm template` gets no list, and generates another secret each time. A pod that restarted with it could not rejoin. */}}
{{- if or $found.immutable (not (or $found (lookup "v1" "Secret" .Release.Namespace ""))) }}
immutable: true
{{- end }}
data:
  secret: {{ include "corqtt.keptSecret" (list . $name "secret") | b64enc | quote }}
{{- end }}
