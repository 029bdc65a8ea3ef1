{{/* The name of the objects: the name of the release, with "-limpet" appended if it doesn't contain "limpet". */}}
{{- define "limpet.name" -}}
{{- if contains "limpet" .Release.Name }}{{ .Release.Name | trunc 50 | trimSuffix "-" }}{{ else }}{{ printf "%s-limpet" .Release.Name | trunc 50 | trimSuffix "-" }}{{ end -}}
{{- end }}

{{- define "limpet.selector" -}}
app.kubernetes.io/name: limpet
app.kubernetes.io/instance: {{ .Release.Name }}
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
