{{/*
The name of the objects: the name of the release, with "-limpet" appended if it doesn't contain "limpet". The name of a service must
start with a letter and contain no dots, so other names are changed, unless Kubernetes has already accepted them for this release.
*/}}
{{- define "limpet.name" -}}
{{- $name := ternary .Release.Name (printf "%s-limpet" .Release.Name) (contains "limpet" .Release.Name) | trunc 50 | trimSuffix "-" }}
{{- if and (regexMatch "^[0-9]|[.]" $name) (not (lookup "v1" "Service" .Release.Namespace $name)) }}
{{- $name = ternary (printf "limpet-%s" .Release.Name) $name (regexMatch "^[0-9]" $name) | replace "." "-" | trunc 50 | trimAll "-" }}
{{- end }}
{{- $name }}
{{- end }}

{{- define "limpet.selector" -}}
app.kubernetes.io/name: limpet
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "limpet.labels" -}}
{{ include "limpet.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/* The value upgradeGuard, or "check" if Kubernetes has no admission policies. With --reuse-values, the value can be missing. */}}
{{- define "limpet.upgradeGuard" -}}
{{- $guard := get .Values "upgradeGuard" | default "policy" }}
{{- if and (eq $guard "policy") (semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version) }}check{{ else }}{{ $guard }}{{ end -}}
{{- end }}

{{/* The flags with which a command in a pod connects to the pod's node. They start with a space, unless there are none. */}}
{{- define "limpet.tlsFlags" -}}
{{- if .Values.tls.enabled }} --tls-ca /etc/limpet/tls/tls.crt --tls-server-name {{ include "limpet.name" . }}.{{ .Release.Namespace }}.svc
{{- if .Values.tls.clientCertificates }} --tls-cert /etc/limpet/tls/tls.crt --tls-key /etc/limpet/tls/tls.key{{ end }}
{{- end }}
{{- end }}

{{/* "true" if the pod in the argument has the condition Ready, and otherwise "". */}}
{{- define "limpet.isReady" -}}
{{- range dig "status" "conditions" list . }}{{ if and (eq .type "Ready") (eq .status "True") }}true{{ end }}{{ end -}}
{{- end }}

{{/* The fields of an admission policy that select the deletions of the release's pods by the StatefulSet controller. */}}
{{- define "limpet.deletionsByController" -}}
matchConstraints:
  namespaceSelector:
    matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
  objectSelector:
    matchLabels: {{- include "limpet.selector" . | nindent 6 }}
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
matchConditions:
  # The controller has the second name if the controller manager doesn't use service accounts.
  - name: deleted-by-the-controller
    expression: >-
      request.userInfo.username in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
{{- end }}

{{/* The paramRef of a binding whose policy must hold for each pod of the release. */}}
{{- define "limpet.podsAsParameters" -}}
namespace: {{ .Release.Namespace | quote }}
selector:
  matchLabels: {{- include "limpet.selector" . | nindent 4 }}
parameterNotFoundAction: Allow
{{- end }}

{{/* The number of the port for browsers, or nothing if it is off. */}}
{{- define "limpet.browserPort" -}}
{{- get (.Values.settings | default dict) "browser" | default "" | splitList ":" | last }}
{{- end }}
