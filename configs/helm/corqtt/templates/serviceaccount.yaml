{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "corqtt.serviceAccount" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "corqtt.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
