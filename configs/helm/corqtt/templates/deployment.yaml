{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- if eq .Values.mode "single" }}
{{- if not .Values.restore }}
apiVersion: apps/v1
kind: Deployment
{{ include "corqtt.metadata" (list . "" dict) }}
spec:
  replicas: 1
  {{- /* Only one process can have the store. */}}
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "corqtt.selector" . | nindent 6 }}
  template: {{- include "corqtt.pod" . | nindent 4 }}
{{- end }}
{{- if .Values.persistence.enabled }}
---
apiVersion: v1
kind: PersistentVolumeClaim
{{ include "corqtt.metadata" (list . "-data" (merge (dict) .Values.persistence.annotations (dict "helm.sh/resource-policy" "keep"))) }}
spec: {{- include "corqtt.claim" .Values.persistence | nindent 2 }}
{{- end }}
{{- end }}
