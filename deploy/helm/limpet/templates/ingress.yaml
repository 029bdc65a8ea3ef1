{{- /* With --reuse-values, the value ingress can be missing. */}}
{{- $ingress := get .Values "ingress" | default dict }}
{{- if get $ingress "enabled" }}
{{- $settings := .Values.settings | default dict }}
{{- if not (and (include "limpet.browserPort" .) (get $settings "browser-url")) }}
{{- fail "ingress.enabled needs the settings browser and browser-url, because the ingress leads only to the port for browsers" }}
{{- end }}
{{- $url := get $settings "browser-url" | lower | urlParse }}
{{- $hosts := list }}
{{- /* With a path, the host belongs to another application, whose proxy removes the path. */}}
{{- if not (trimAll "/" $url.path) }}{{ $hosts = append $hosts $url.hostname }}{{ end }}
{{- with get $settings "port-domain" }}{{ $hosts = append $hosts (printf "*.%s" (lower .)) }}{{ end }}
{{- if not $hosts }}
{{- fail "ingress.enabled needs the setting port-domain, or a browser-url without a path" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "limpet.name" . }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
  {{- with get $ingress "annotations" }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with get $ingress "className" }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- with get $ingress "tlsSecret" }}
  tls:
    - secretName: {{ . | quote }}
      hosts: {{- toYaml $hosts | nindent 8 }}
  {{- end }}
  rules:
    {{- range $hosts }}
    - host: {{ . | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ include "limpet.name" $ }}, port: {name: browser}}
    {{- end }}
{{- end }}
