{{- /*
Kubernetes deletes all surplus pods at once when replicas is lowered. Their nodes would still count for the majority, so the cluster
would stop, at the latest when the next pod restarts. Each surplus node must therefore leave the cluster first. Kubernetes sees only that
such a pod is not ready, like a pod that is down, so the operator confirms the step with an annotation. If the pod is replaced, its node
joins again, and the annotation is gone too.

The chart checks this before an upgrade. The admission policy below also covers `helm rollback`, `helm template` and `kubectl scale`.
*/}}
{{- $name := include "limpet.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $guard := include "limpet.upgradeGuard" . }}
{{- $replicas := int .Values.replicas }}
{{- $steps := "see \"Change the number of nodes\" in docs/cluster/kubernetes.md" }}
{{- $live := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- /* The settings still contain the number of nodes while the StatefulSet is scaled to 0. */}}
{{- $settings := lookup "v1" "ConfigMap" $namespace $name | dig "data" "limpet.yaml" "" | fromYaml }}
{{- $nodes := max (dig "spec" "replicas" 0 $live) (dig "bootstrap-expect" 0 $settings) | int }}
{{- range untilStep (sub $nodes 1 | int) (sub $replicas 1 | int) -1 }}
{{- $podName := printf "%s-%d" $name . }}
{{- $pod := lookup "v1" "Pod" $namespace $podName }}
{{- if not $pod }}
{{- if ne $guard "none" }}
{{- fail (printf "replicas is %d, but the cluster has %d nodes, and the pod %s doesn't exist. Start all pods first; %s. If the node has left the cluster, add --set upgradeGuard=none" $replicas $nodes $podName $steps) }}
{{- end }}
{{- else if or (include "limpet.isReady" $pod) (ne (dig "metadata" "annotations" "limpet.dev/left" "" $pod) "true") }}
{{- $leave := printf "kubectl --namespace %s exec %s -- limpet cluster leave --yes --addr 127.0.0.1:7077 --token-file /var/lib/limpet/admin.token%s" $namespace $podName (include "limpet.tlsFlags" $) }}
{{- $annotate := printf "kubectl --namespace %s annotate pod %s limpet.dev/left=true" $namespace $podName }}
{{- fail (printf "replicas is %d, but the cluster has %d nodes, and %s has not left it; %s. Set replicas to %d, or run these commands and wait until the pod is not ready:\n  %s\n  %s" $replicas $nodes $podName $steps $nodes $leave $annotate) }}
{{- end }}
{{- end }}
{{- /* `helm uninstall` keeps the volumes, so a new release can continue a larger cluster. */}}
{{- $surplusVolume := printf "data-%s-%d" $name $replicas }}
{{- if and (eq $nodes 0) (ne $guard "none") (lookup "v1" "PersistentVolumeClaim" $namespace $surplusVolume) }}
{{- fail (printf "replicas is %d, but the volume claim %s belongs to a further node. Set replicas to the size of the earlier cluster, or delete the claim if its node has left; %s" $replicas $surplusVolume $steps) }}
{{- end }}
{{- if eq $guard "policy" }}
{{- $policy := printf "scale.%s.%s.limpet.dev" $name $namespace }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: v1, kind: Pod}
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote $namespace }}}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets, statefulsets/scale], resourceNames: [{{ $name }}], operations: [UPDATE]}
      # With the settings of a smaller cluster, a node that has lost its data could form a second cluster.
      - {apiGroups: [""], apiVersions: [v1], resources: [configmaps], resourceNames: [{{ $name }}], operations: [UPDATE]}
  variables:
    # 0 stops all nodes, and doesn't change the size of the cluster.
    - name: size
      expression: >-
        request.resource.resource == 'configmaps'
        ? int('0' + object.?data['limpet.yaml'].orValue('').find('(?m)^bootstrap-expect: [0-9]+').find('[0-9]+'))
        : object.?spec.replicas.orValue(0)
    - name: isStopped
      expression: request.resource.resource == 'statefulsets' && oldObject.?spec.replicas.orValue(0) == 0
  validations:
    - expression: >-
        params == null || variables.size == 0 || !params.metadata.name.matches('^{{ $name }}-[0-9]+$') ||
        int(params.metadata.name.find('[0-9]+$')) < variables.size ||
        params.metadata.?annotations['limpet.dev/left'].orValue('') == 'true' &&
        !params.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
      reason: Forbidden
      messageExpression: >-
        'the node ' + params.metadata.name + ' must leave the cluster of Limpet before replicas is lowered; {{ $steps }}'
    - expression: >-
        !variables.isStopped || variables.size == 0 || variables.size >= {{ $replicas }} ||
        object.metadata.?annotations['limpet.dev/upgrade-guard'].orValue('') == 'none'
      reason: Forbidden
      message: the cluster of Limpet has {{ $replicas }} nodes, so start all of them before replicas is lowered; {{ $steps }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
  paramRef: {{- include "limpet.podsAsParameters" . | nindent 4 }}
---
# The binding above has no effect while there are no pods. This binding evaluates the policy once more, with null as the parameter.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: stopped.{{ $policy }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
{{- end }}
