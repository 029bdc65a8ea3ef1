{{- /*
With podManagementPolicy Parallel, the StatefulSet controller replaces pods from the highest number down, and doesn't look at the pods
with lower numbers. It also ignores the PodDisruptionBudget. So it would delete a ready pod while another one is down. OrderedReady
is no alternative: the first pod isn't ready without a majority, so the other pods would never start.

The admission policy below refuses such deletions, and the controller repeats them later. Where no policy is active, the chart can only
check the pods before the upgrade begins. This includes the upgrade that adds the policy, because Helm changes the StatefulSet first.
*/}}
{{- $name := include "limpet.name" . }}
{{- $guard := include "limpet.upgradeGuard" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $hasPolicy := and (eq $guard "policy") (eq (dig "metadata" "annotations" "limpet.dev/upgrade-guard" "" $live) "policy") }}
{{- if and (ne $guard "none") (not $hasPolicy) }}
{{- /* Count the pods that stay. The status of the StatefulSet counts a terminating pod as ready. */}}
{{- $wanted := dig "spec" "replicas" 0 $live | min .Values.replicas | int }}
{{- $ready := 0 }}
{{- range until $wanted }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) }}
{{- if and (include "limpet.isReady" $pod) (not (dig "metadata" "deletionTimestamp" "" $pod)) }}{{ $ready = add1 $ready }}{{ end }}
{{- end }}
{{- if and (gt $ready 0) (lt $ready $wanted) }}
{{- fail (printf "only %d of %d pods of the StatefulSet %s are ready, and an upgrade could stop another one. Repair the pods first, or upgrade without this check with --set upgradeGuard=none" $ready $wanted $name) }}
{{- end }}
{{- end }}
{{- if eq $guard "policy" }}
{{- $policy := printf "%s.%s.limpet.dev" $name .Release.Namespace }}
# Helm keeps the policy and its binding when the release is uninstalled. After the last binding with a StatefulSet as its parameter
# is deleted, the API server sees no more changes of StatefulSets until it restarts, so the policy of a later release would not work
# (https://github.com/kubernetes/kubernetes/issues/130887). Without the StatefulSet and its annotation, the policy allows everything.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  {{- include "limpet.deletionsByController" . | nindent 2 }}
  variables:
    # The UID differs if the API server still sees the StatefulSet of an earlier release.
    - name: isGuarded
      expression: >-
        params.metadata.?annotations['limpet.dev/upgrade-guard'].orValue('') == 'policy' &&
        oldObject.metadata.?ownerReferences.orValue([]).exists(owner, owner.uid == params.metadata.uid)
    - name: isReady
      expression: oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
    - name: allAreReady
      expression: params.status.?readyReplicas.orValue(0) >= params.spec.replicas
  validations:
    - expression: "!variables.isGuarded || !variables.isReady || variables.allAreReady"
      reason: Forbidden
      message: another node of Limpet is not ready; the upgrade continues when all nodes are ready
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
  paramRef:
    name: {{ $name }}
    namespace: {{ .Release.Namespace | quote }}
    parameterNotFoundAction: Allow
---
# The status of the StatefulSet lags behind, and counts a terminating pod as ready. So a second policy is evaluated once for each pod. It
# can't replace the first one, which notices missing pods. Helm may delete this policy, because the API server always watches pods.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pods.{{ $policy }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: v1, kind: Pod}
  {{- include "limpet.deletionsByController" . | nindent 2 }}
  variables:
    - name: otherIsNode
      expression: params.metadata.name.matches('^{{ $name }}-[0-9]+$')
    - name: otherIsReady
      expression: >-
        !has(params.metadata.deletionTimestamp) && params.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
    - name: isReady
      expression: >-
        !has(oldObject.metadata.deletionTimestamp) && oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
  validations:
    - expression: "!variables.isReady || !variables.otherIsNode || variables.otherIsReady"
      reason: Forbidden
      messageExpression: >-
        'the node ' + params.metadata.name + ' of Limpet is terminating or not ready; the upgrade continues when all nodes are ready'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pods.{{ $policy }}
  labels: {{- include "limpet.labels" . | nindent 4 }}
spec:
  policyName: pods.{{ $policy }}
  validationActions: [Deny]
  paramRef: {{- include "limpet.podsAsParameters" . | nindent 4 }}
{{- end }}
