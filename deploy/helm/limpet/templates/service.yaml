{{- $name := include "limpet.name" . }}
# Workers and clients use this service. It has no cluster IP, so DNS returns the address of each ready node, and SDKs can connect to
# another node when one fails.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "limpet.selector" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7077, targetPort: grpc}
    - {name: http, port: 8888, targetPort: http}
    {{- with include "limpet.browserPort" . }}
    - {name: browser, port: {{ . }}, targetPort: browser}
    {{- end }}
---
# Nodes use this service to find each other. It also contains nodes that aren't ready, because a node is ready only after it has joined
# a cluster.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "limpet.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "limpet.selector" . | nindent 4 }}
  ports:
    - {name: peer, port: 7078, targetPort: peer}
    - {name: gossip, port: 7946, targetPort: gossip}
    - {name: gossip-udp, port: 7946, targetPort: gossip-udp, protocol: UDP}
