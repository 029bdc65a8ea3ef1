{{- $name := include "limpet.name" . }}
{{- $settings := dict
  "bootstrap-expect" .Values.replicas
  "join" (list (printf "%s-nodes:7946" $name))
  "cluster-key-file" "/etc/limpet/key/cluster.key"
  "broadcast-address" (.Values.broadcastAddress | default (printf "%s.%s.svc:7077" $name .Release.Namespace))
  "server-url" (printf "%s://%s.%s.svc:8888" (ternary "https" "http" .Values.tls.enabled) $name .Release.Namespace)
  "log-format" "json" }}
{{- if eq (int .Values.replicas) 1 }}{{ $_ := unset $settings "join" }}{{ end }}
{{- if .Values.tls.enabled }}
{{- $_ := set $settings "tls-cert" "/etc/limpet/tls/tls.crt" }}
{{- $_ := set $settings "tls-key" "/etc/limpet/tls/tls.key" }}
{{- if .Values.tls.clientCertificates }}
{{- $_ := set $settings "tls-client-ca" "/etc/limpet/tls/ca.crt" }}
{{- /* The kubelet sends its probes without a client certificate. */}}
{{- $_ := set $settings "http-without-cert" true }}
{{- end }}
{{- else }}
{{- $_ := set $settings "insecure" true }}
{{- end }}
{{- /* The function merge would ignore the values false, 0 and "". */}}
{{- range $key, $value := .Values.settings }}{{ $_ := set $settings $key $value }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
data:
  limpet.yaml: |
    {{- toYaml $settings | nindent 4 }}
