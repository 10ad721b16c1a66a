{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- range $suffix, $service := include "corqtt.services" . | fromYaml }}
---
apiVersion: v1
kind: Service
{{ include "corqtt.metadata" (list $ $suffix $service.annotations) }}
spec:
  type: {{ $service.type }}
  {{- with $service.fields }}{{ toYaml . | nindent 2 }}{{ end }}
  selector: {{- include "corqtt.selector" $ | nindent 4 }}
    {{- if $.Values.service.paused }}
    {{- /* No pod has this label. */}}
    corqtt/paused: "true"
    {{- end }}
  ports: {{- toYaml $service.ports | nindent 4 }}
{{- end }}
