{{- /* SPDX-License-Identifier: Apache-2.0 */}}
apiVersion: v1
kind: ConfigMap
{{ include "corqtt.metadata" (list . "" dict) }}
data: {{- include "corqtt.settingsFiles" . | nindent 2 }}
