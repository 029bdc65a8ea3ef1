{{- if .Values.networkPolicy }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "limpet.name" . }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "limpet.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: grpc}
        - {port: http}
        {{- if include "limpet.browserPort" . }}
        - {port: browser}
        {{- end }}
        - {port: gossip}
        - {port: gossip-udp, protocol: UDP}
    - from:
        - podSelector:
            matchLabels: {{- include "limpet.selector" . | nindent 14 }}
      ports:
        - {port: peer}
{{- end }}
