{{- /* SPDX-License-Identifier: Apache-2.0 */}}
{{- $service := .Values.service }}
apiVersion: v1
kind: Service
{{ include "corqtt.metadata" (list . "" (merge (dict) $service.mqtt.annotations $service.ws.annotations $service.dashboard.annotations)) }}
spec:
  type: {{ $service.mqtt.type }}
  selector: {{- include "corqtt.selector" . | nindent 4 }}
  ports:
    {{- range (include "corqtt.ports" . | fromYaml).ports }}
    {{- $values := get $service .service }}
    - name: {{ .name }}
      port: {{ int $values.port }}
      targetPort: {{ .name }}
      protocol: {{ .protocol }}
      {{- if and $values.nodePort (ne $service.mqtt.type "ClusterIP") }}
      nodePort: {{ int $values.nodePort }}
      {{- end }}
    {{- end }}
