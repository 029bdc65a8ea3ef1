{{- $name := include "limpet.name" . }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled }}
{{- /* The kubelet has no client certificate, so it can't use the HTTP port if the settings require one there. */}}
{{- $httpWithoutCert := dig "http-without-cert" true (.Values.settings | default dict) | toString | lower }}
{{- $httpNeedsCert := and .Values.tls.enabled .Values.tls.clientCertificates (not (has $httpWithoutCert (list "true" "t" "1"))) }}
{{- $liveness := printf "httpGet: {path: /livez, port: http, scheme: %s}" $scheme }}
{{- if $httpNeedsCert }}{{ $liveness = "tcpSocket: {port: http}" }}{{ end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
  annotations:
    limpet.dev/upgrade-guard: {{ include "limpet.upgradeGuard" . }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # A new cluster needs all nodes, so start them at the same time. upgradeguard.yaml makes upgrades safe with this policy.
  podManagementPolicy: Parallel
  # The cluster enables new features when all nodes have run the new version for 10 s. Until then, each node can go back to the old one.
  minReadySeconds: 15
  selector:
    matchLabels: {{- include "limpet.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "limpet.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ include (print $.Template.BasePath "/config.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "limpet.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "limpet.selector" . | nindent 20 }}
          {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: limpet
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [server, --config, /etc/limpet/settings/limpet.yaml]
          env:
            - name: LIMPET_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # A pod gets a new IP address at each start. The other nodes recognize it by its name.
            - {name: LIMPET_ADVERTISE_GRPC, value: "$(POD_IP):7077"}
            - {name: LIMPET_ADVERTISE_PEER, value: "$(POD_IP):7078"}
            - {name: LIMPET_ADVERTISE_GOSSIP, value: "$(POD_IP):7946"}
            - {name: LIMPET_ADVERTISE_HTTP, value: "$(POD_IP):8888"}
          ports:
            - {name: grpc, containerPort: 7077}
            - {name: peer, containerPort: 7078}
            - {name: gossip, containerPort: 7946}
            - {name: gossip-udp, containerPort: 7946, protocol: UDP}
            - {name: http, containerPort: 8888}
            {{- with include "limpet.browserPort" . }}
            - {name: browser, containerPort: {{ . }}}
            {{- end }}
          # A start reads the whole log, which can grow to a quarter of the stored state while another node is down. It gets two hours.
          startupProbe:
            {{ $liveness }}
            periodSeconds: 2
            failureThreshold: 3600
          livenessProbe:
            {{ $liveness }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            {{- if $httpNeedsCert }}
            exec:
              command: {{ printf "limpet check --node --addr 127.0.0.1:7077%s" (include "limpet.tlsFlags" .) | splitList " " | toJson }}
            {{- else }}
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/limpet}
            - {name: settings, mountPath: /etc/limpet/settings, readOnly: true}
            - {name: cluster-key, mountPath: /etc/limpet/key, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/limpet/tls, readOnly: true}
            {{- end }}
      volumes:
        - name: settings
          configMap:
            name: {{ $name }}
        - name: cluster-key
          secret:
            secretName: {{ quote .Values.clusterKey.secret }}
            defaultMode: 0440
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ quote .Values.tls.secret }}
            defaultMode: 0440
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- include "limpet.selector" . | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
