package check

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"cel.dev/cel-go/cel"
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"
)

const (
	policyKey  = "ValidatingAdmissionPolicy/limpet.work.limpet.dev"
	bindingKey = "ValidatingAdmissionPolicyBinding/limpet.work.limpet.dev"
	controller = "system:serviceaccount:kube-system:statefulset-controller"
)

// install returns the objects of the chart, and its StatefulSet as it is in Kubernetes when ready pods are ready.
func install(t *testing.T, values string, ready int32) (objects, *appsv1.StatefulSet) {
	t.Helper()
	all, _, err := render(t, values)
	if err != nil {
		t.Fatal(err)
	}
	set := get[*appsv1.StatefulSet](t, all, "StatefulSet/limpet")
	set.Namespace, set.UID, set.Status.ReadyReplicas = "work", "uid", ready
	return all, set
}

// podOf returns a pod of a StatefulSet. If ready is empty, the pod has no conditions, like a new one.
func podOf(set *appsv1.StatefulSet, ready corev1.ConditionStatus) *corev1.Pod {
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Labels: set.Spec.Template.Labels, OwnerReferences: []metav1.OwnerReference{{UID: set.UID}}}}
	if ready != "" {
		pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodScheduled, Status: corev1.ConditionTrue}, {Type: corev1.PodReady, Status: ready}}
	}
	return pod
}

// withPods returns a StatefulSet and its pods, of which as many are ready as its status says.
func withPods(set *appsv1.StatefulSet) []runtime.Object {
	all := []runtime.Object{set}
	for i := range *set.Spec.Replicas {
		pod := podOf(set, corev1.ConditionFalse)
		if i < set.Status.ReadyReplicas {
			pod = podOf(set, corev1.ConditionTrue)
		}
		pod.Name, pod.Namespace = fmt.Sprintf("%s-%d", set.Name, i), set.Namespace
		all = append(all, pod)
	}
	return all
}

// mayDelete evaluates the expressions of the policy as the API server does, and reports whether user may delete pod.
func mayDelete(t *testing.T, policy *admissionv1.ValidatingAdmissionPolicy, user string, pod *corev1.Pod, set *appsv1.StatefulSet) bool {
	t.Helper()
	variables := map[string]any{}
	input := map[string]any{"request": map[string]any{"userInfo": map[string]any{"username": user}}, "variables": variables}
	for name, object := range map[string]any{"oldObject": pod, "params": set} {
		var err error
		if input[name], err = runtime.DefaultUnstructuredConverter.ToUnstructured(object); err != nil {
			t.Fatal(err)
		}
	}
	options := []cel.EnvOption{cel.OptionalTypes()}
	for name := range input {
		options = append(options, cel.Variable(name, cel.DynType))
	}
	env, err := cel.NewEnv(options...)
	if err != nil {
		t.Fatal(err)
	}
	isTrue := func(expression string) bool {
		tree, issues := env.Compile(expression)
		if issues.Err() != nil {
			t.Fatal(issues.Err())
		}
		program, err := env.Program(tree)
		if err != nil {
			t.Fatal(err)
		}
		result, _, err := program.Eval(input)
		if err != nil {
			t.Fatalf("%s: %v", expression, err)
		}
		return result.Value() == true
	}
	for _, c := range policy.Spec.MatchConditions {
		if !isTrue(c.Expression) {
			return true
		}
	}
	for _, v := range policy.Spec.Variables {
		variables[v.Name] = isTrue(v.Expression)
	}
	for _, v := range policy.Spec.Validations {
		if !isTrue(v.Expression) {
			return false
		}
	}
	return true
}

func TestUpgradeStopsNoSecondNode(t *testing.T) {
	const ready, notReady = corev1.ConditionTrue, corev1.ConditionFalse
	all, _ := install(t, "", 3)
	policy := get[*admissionv1.ValidatingAdmissionPolicy](t, all, policyKey)
	for _, c := range []struct {
		name, values, user string
		readyPods          int32
		pod                corev1.ConditionStatus
		change             func(*appsv1.StatefulSet)
		want               bool
	}{
		{"all pods are ready", "", controller, 3, ready, nil, true},
		{"another pod is down", "", controller, 2, ready, nil, false},
		{"another of five pods is down", "replicas: 5", controller, 4, ready, nil, false},
		{"the status counts no ready pod", "", controller, 0, ready, nil, false},
		{"the controller has no service account", "", "system:kube-controller-manager", 2, ready, nil, false},
		{"this pod is down", "", controller, 2, notReady, nil, true},
		{"this pod never started", "", controller, 0, "", nil, true},
		{"the only pod", "replicas: 1", controller, 1, ready, nil, true},
		{"an operator deletes the pod", "", "alice", 2, ready, nil, true},
		{"an operator stops all pods", "", controller, 2, ready, func(s *appsv1.StatefulSet) { *s.Spec.Replicas = 0 }, true},
		{"the guard was switched off", "upgradeGuard: none", controller, 2, ready, nil, true},
		{"a rollback to a chart without the guard", "", controller, 2, ready, func(s *appsv1.StatefulSet) { s.Annotations = nil }, true},
		{"the StatefulSet of an earlier release", "", controller, 2, ready, func(s *appsv1.StatefulSet) { s.UID = "other" }, true},
	} {
		_, set := install(t, c.values, c.readyPods)
		pod := podOf(set, c.pod)
		if c.change != nil {
			c.change(set)
		}
		if got := mayDelete(t, policy, c.user, pod, set); got != c.want {
			t.Errorf("%s: the pod may be deleted: got %t, want %t", c.name, got, c.want)
		}
	}
}

// The policy belongs to the whole Kubernetes cluster, so it must not affect other pods.
func TestPolicyAppliesOnlyToThePodsOfTheRelease(t *testing.T) {
	all, set := install(t, "", 3)
	policy := get[*admissionv1.ValidatingAdmissionPolicy](t, all, policyKey)
	binding := get[*admissionv1.ValidatingAdmissionPolicyBinding](t, all, bindingKey).Spec
	match := policy.Spec.MatchConstraints
	if !labels.Equals(match.ObjectSelector.MatchLabels, set.Spec.Selector.MatchLabels) || match.NamespaceSelector.MatchLabels[corev1.LabelMetadataName] != set.Namespace {
		t.Errorf("the policy selects the pods %v in the namespaces %v", match.ObjectSelector, match.NamespaceSelector)
	}
	deletions := admissionv1.RuleWithOperations{
		Operations: []admissionv1.OperationType{admissionv1.Delete},
		Rule:       admissionv1.Rule{APIGroups: []string{""}, APIVersions: []string{"v1"}, Resources: []string{"pods"}},
	}
	if len(match.ResourceRules) != 1 || !reflect.DeepEqual(match.ResourceRules[0].RuleWithOperations, deletions) {
		t.Errorf("got the rules %v, want only deletions of pods", match.ResourceRules)
	}
	if binding.PolicyName != policy.Name || binding.ParamRef.Name != set.Name || binding.ParamRef.Namespace != set.Namespace ||
		*binding.ParamRef.ParameterNotFoundAction != admissionv1.AllowAction || binding.ValidationActions[0] != admissionv1.Deny {
		t.Errorf("got the binding %v, want one that enforces the policy while the StatefulSet exists", binding)
	}
}

func TestUpgradeWithoutAnActivePolicyChecksThePods(t *testing.T) {
	for _, c := range []struct {
		name, version, before, after string
		readyPods                    int32
		isRefused, hasPolicy         bool
	}{
		{"the policy is active", "v1.30.0", "", "", 2, false, true},
		{"the policy is added", "v1.30.0", "upgradeGuard: none", "", 3, false, true},
		{"the policy is added while a pod is down", "v1.30.0", "upgradeGuard: none", "", 2, true, false},
		{"the policy is switched off while a pod is down", "v1.30.0", "", "upgradeGuard: check", 2, true, false},
		{"old Kubernetes", "v1.29.9-eks-1", "upgradeGuard: check", "", 3, false, false},
		{"old Kubernetes while a pod is down", "v1.29.9-eks-1", "upgradeGuard: check", "", 2, true, false},
		{"all pods are down", "v1.30.0", "upgradeGuard: check", "upgradeGuard: check", 0, false, false},
		{"no guard", "v1.30.0", "", "upgradeGuard: none", 2, false, false},
	} {
		_, set := install(t, c.before, c.readyPods)
		all, _, err := kubernetes{version: c.version, existing: withPods(set)}.render(t, load(t), c.after)
		if (err != nil) != c.isRefused || err != nil && !strings.Contains(err.Error(), "upgradeGuard=none") {
			t.Errorf("%s: got the error %v, want a refusal: %t", c.name, err, c.isRefused)
		}
		if got := all[policyKey] != nil; got != c.hasPolicy {
			t.Errorf("%s: the chart has a policy: got %t, want %t", c.name, got, c.hasPolicy)
		}
	}
}

// releasedSet contains the fields of the released chart's StatefulSet that Kubernetes doesn't allow to change. Parallel
// also lets all pods start when none is ready, which a new cluster needs, and a cluster whose pods were all down.
const releasedSet = `
serviceName: limpet-nodes
podManagementPolicy: Parallel
selector:
  matchLabels: &labels {app.kubernetes.io/name: limpet, app.kubernetes.io/instance: limpet}
volumeClaimTemplates:
  - metadata: {name: data, labels: *labels}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
`

func TestUpgradeFromTheReleasedChart(t *testing.T) {
	var want appsv1.StatefulSetSpec
	if err := yaml.UnmarshalStrict([]byte(releasedSet), &want); err != nil {
		t.Fatal(err)
	}
	_, released := install(t, "", 3)
	released.Annotations = nil
	c := load(t)
	delete(c.Values, "upgradeGuard") // as with --reuse-values
	all, _, err := kubernetes{version: "v1.34.0", existing: withPods(released)}.render(t, c, "")
	if err != nil || all[policyKey] == nil {
		t.Fatalf("got no policy; error %v", err)
	}
	got := get[*appsv1.StatefulSet](t, all, "StatefulSet/limpet").Spec
	got.Replicas, got.Template, got.MinReadySeconds = nil, corev1.PodTemplateSpec{}, 0 // these fields may change
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got the immutable fields\n%v\nwant\n%v", &got, &want)
	}
}
