package check

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"helm.sh/helm/v3/pkg/chart"
	"helm.sh/helm/v3/pkg/chart/loader"
	"helm.sh/helm/v3/pkg/chartutil"
	"helm.sh/helm/v3/pkg/engine"
	"helm.sh/helm/v3/pkg/lint"
	"helm.sh/helm/v3/pkg/lint/support"
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/yaml"
)

// objects contains the Kubernetes objects that the chart creates. The keys have the form KIND/NAME.
type objects map[string]any

// get returns the object with this key. The test fails if there is no such object.
func get[T any](t *testing.T, all objects, name string) T {
	t.Helper()
	o, ok := all[name].(T)
	if !ok {
		t.Fatalf("there is no %s among %v", name, slices.Sorted(maps.Keys(all)))
	}
	return o
}

func load(t *testing.T) *chart.Chart {
	t.Helper()
	c, err := loader.Load("../helm/limpet")
	if err == nil {
		err = c.Validate()
	}
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// render renders the chart like `helm template`, and returns its objects and notes. values is a YAML document.
func render(t *testing.T, values string) (objects, string, error) {
	t.Helper()
	return kubernetes{version: "v1.34.0"}.render(t, load(t), values)
}

// kubernetes is the cluster for which a chart is rendered.
type kubernetes struct {
	version  string
	existing []runtime.Object
	name     string // of the release and of its namespace; the defaults are limpet and work
	// lacksValues lets the templates read missing values, as Helm does. It removes a value that the user has left empty.
	lacksValues bool
}

// GetClientFor implements engine.ClientProvider for the chart's lookups.
func (k kubernetes) GetClientFor(apiVersion, kind string) (dynamic.NamespaceableResourceInterface, bool, error) {
	resource := schema.FromAPIVersionAndKind(apiVersion, kind).GroupVersion().WithResource(strings.ToLower(kind) + "s")
	return fake.NewSimpleDynamicClient(scheme.Scheme, k.existing...).Resource(resource), true, nil
}

func (k kubernetes) render(t *testing.T, c *chart.Chart, values string) (objects, string, error) {
	t.Helper()
	capabilities := chartutil.DefaultCapabilities.Copy()
	capabilities.KubeVersion.Version = k.version
	given, err := chartutil.ReadValues([]byte(values))
	if err != nil {
		t.Fatal(err)
	}
	all, err := chartutil.ToRenderValues(c, given, chartutil.ReleaseOptions{Name: cmp.Or(k.name, "limpet"), Namespace: cmp.Or(k.name, "work"), IsInstall: true}, capabilities)
	if err != nil {
		return nil, "", fmt.Errorf("values: %w", err)
	}
	if _, err := (engine.Engine{Strict: !k.lacksValues}).Render(c, all); err != nil { // a strict engine can't look up objects
		return nil, "", fmt.Errorf("templates: %w", err)
	}
	files, err := engine.RenderWithClientProvider(c, all, k)
	if err != nil {
		return nil, "", fmt.Errorf("templates: %w", err)
	}
	out, notes := objects{}, ""
	for name, text := range files {
		if strings.HasSuffix(name, "NOTES.txt") {
			notes = text
			continue
		}
		for document := range strings.SplitSeq(text, "\n---\n") {
			if err := out.add(document); err != nil {
				return nil, "", fmt.Errorf("%s: %w\n%s", name, err, document)
			}
		}
	}
	return out, notes, nil
}

// add decodes an object and adds it. Like the API server, it returns an error for an unknown field or a wrong type.
func (o objects) add(document string) error {
	var head struct {
		Kind       string                `json:"kind"`
		APIVersion string                `json:"apiVersion"`
		Metadata   struct{ Name string } `json:"metadata"`
	}
	if err := yaml.Unmarshal([]byte(document), &head); err != nil {
		return err
	}
	kinds := map[string]any{
		"v1 ConfigMap": &corev1.ConfigMap{}, "v1 Service": &corev1.Service{}, "apps/v1 StatefulSet": &appsv1.StatefulSet{},
		"policy/v1 PodDisruptionBudget": &policyv1.PodDisruptionBudget{}, "networking.k8s.io/v1 NetworkPolicy": &networkingv1.NetworkPolicy{},
		"networking.k8s.io/v1 Ingress":                                     &networkingv1.Ingress{},
		"admissionregistration.k8s.io/v1 ValidatingAdmissionPolicy":        &admissionv1.ValidatingAdmissionPolicy{},
		"admissionregistration.k8s.io/v1 ValidatingAdmissionPolicyBinding": &admissionv1.ValidatingAdmissionPolicyBinding{},
	}
	if head.Kind == "" {
		return nil // the document contains only comments
	}
	to, ok := kinds[head.APIVersion+" "+head.Kind]
	if !ok {
		return fmt.Errorf("unknown kind %s %s", head.APIVersion, head.Kind)
	}
	name := head.Kind + "/" + head.Metadata.Name
	if _, twice := o[name]; twice {
		return fmt.Errorf("%s exists twice", name)
	}
	o[name] = to
	// yaml.UnmarshalStrict would accept a number or a boolean for a string.
	text, err := yaml.YAMLToJSONStrict([]byte(document))
	if err != nil {
		return err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	return decoder.Decode(to)
}

func TestChartRendersValidObjects(t *testing.T) {
	for _, c := range []struct{ name, values string }{
		{"default values", ""},
		{"five nodes", "replicas: 5"},
		{"one node", "replicas: 1"},
		{"without TLS", "tls: {enabled: false}"},
		{"client certificates", "tls: {enabled: true, secret: s, clientCertificates: true}"},
		{"all values", `
image: {repository: r, tag: t, pullPolicy: Always, pullSecrets: [a]}
broadcastAddress: "limpet.example.org:7077"
settings: {lease-ttl: 30s, max-live-runs: 5, http-hosts: [a, b]}
storage: {size: 1Ti, className: fast}
antiAffinity: soft
nodeSelector: {disk: fast}
tolerations: [{key: k, operator: Exists, effect: NoSchedule}]
topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {a: b}}}]
podAnnotations: {a: b}
podLabels: {c: d}
priorityClassName: high
upgradeGuard: check
networkPolicy: false`},
	} {
		t.Run(c.name, func(t *testing.T) {
			all, notes, err := render(t, c.values)
			if err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(notes, "limpet token create") {
				t.Errorf("the notes don't explain how to create a token: %s", notes)
			}
			agree(t, all)
			checkSettings(t, get[*corev1.ConfigMap](t, all, "ConfigMap/limpet").Data["limpet.yaml"])
		})
	}
}

// Packages between releases have a version with "+", which Kubernetes doesn't allow in labels.
func TestChartPassesHelmLint(t *testing.T) {
	c := load(t)
	c.Metadata.Version, c.Metadata.AppVersion = "0.1.0-dev+4a778e28abcd.dirty", "0.1.0-dev-4a778e28abcd.dirty"
	dir := t.TempDir()
	if err := chartutil.SaveDir(c, dir); err != nil {
		t.Fatal(err)
	}
	for _, m := range lint.All(filepath.Join(dir, "limpet"), nil, "work", true).Messages {
		if m.Severity > support.InfoSev {
			t.Error(m)
		}
	}
	all, _, err := kubernetes{version: "v1.34.0"}.render(t, c, "")
	if err != nil {
		t.Fatal(err)
	}
	for name, object := range all {
		for key, value := range object.(metav1.Object).GetLabels() {
			if problems := validation.IsValidLabelValue(value); len(problems) > 0 {
				t.Errorf("%s has the label %s=%s: %s", name, key, value, problems)
			}
		}
	}
}

// agree checks the references between objects: selectors, ports and volumes.
func agree(t *testing.T, all objects) {
	t.Helper()
	set := get[*appsv1.StatefulSet](t, all, "StatefulSet/limpet")
	pod := set.Spec.Template
	selects := func(what string, selector map[string]string) {
		t.Helper()
		for k, v := range selector {
			if pod.Labels[k] != v {
				t.Errorf("%s selects pods with %s=%s, but the pods have the value %q", what, k, v, pod.Labels[k])
			}
		}
		if len(selector) == 0 {
			t.Errorf("%s selects all pods", what)
		}
	}
	selects("the StatefulSet", set.Spec.Selector.MatchLabels)
	ports := map[string]corev1.Protocol{}
	for _, p := range pod.Spec.Containers[0].Ports {
		ports[p.Name] = p.Protocol
	}
	for _, name := range []string{"limpet", "limpet-nodes"} {
		s := get[*corev1.Service](t, all, "Service/"+name)
		selects("service "+name, s.Spec.Selector)
		if s.Spec.ClusterIP != corev1.ClusterIPNone {
			t.Errorf("service %s has a cluster IP, want one address for each node", name)
		}
		for _, p := range s.Spec.Ports {
			if protocol, ok := ports[p.TargetPort.StrVal]; !ok || protocol != p.Protocol {
				t.Errorf("service %s uses the port %s %s, but the pods have no such port", name, p.TargetPort.StrVal, p.Protocol)
			}
		}
	}
	if set.Spec.ServiceName != "limpet-nodes" || !get[*corev1.Service](t, all, "Service/limpet-nodes").Spec.PublishNotReadyAddresses {
		t.Error("the nodes can't find each other before they are ready")
	}
	if *set.Spec.Replicas > 1 {
		budget := get[*policyv1.PodDisruptionBudget](t, all, "PodDisruptionBudget/limpet")
		selects("the PodDisruptionBudget", budget.Spec.Selector.MatchLabels)
		if *budget.Spec.MaxUnavailable != intstr.FromInt32(1) {
			t.Errorf("the budget allows %v unavailable pods, want 1", budget.Spec.MaxUnavailable)
		}
	}
	volumes := map[string]bool{"data": true}
	for _, v := range pod.Spec.Volumes {
		volumes[v.Name] = true
	}
	for _, m := range pod.Spec.Containers[0].VolumeMounts {
		if !volumes[m.Name] {
			t.Errorf("the volume %s is mounted, but doesn't exist", m.Name)
		}
	}
	if rule, ok := all["NetworkPolicy/limpet"].(*networkingv1.NetworkPolicy); ok {
		selects("the network policy", rule.Spec.PodSelector.MatchLabels)
		for _, in := range rule.Spec.Ingress {
			for _, p := range in.Ports {
				if _, ok := ports[p.Port.StrVal]; !ok {
					t.Errorf("the network policy allows the port %s, but the pods have no such port", p.Port.StrVal)
				}
			}
		}
	}
}

func TestInvalidValuesAreRefused(t *testing.T) {
	for values, want := range map[string]string{
		"replicas: 2":                         "replicas",
		"replica: 3":                          "replica",
		"tls: {enabled: 1}":                   "tls",
		"storage: {size: 10}":                 "size",
		"settings: {join: [x]}":               "join",
		"settings: {tls_cert: x}":             "tls_cert",
		"upgradeGuard: false":                 "upgradeGuard",
		"antiAffinity: none":                  "antiAffinity",
		"image: {repository: r, digest: abc}": "digest",
		"ingress: {host: a.example}":          "host",
		"ingress: {enabled: true}":            "browser-url",
		"ingress: {enabled: true}\nsettings: {browser: ':8889', browser-url: 'https://a.example/live'}": "port-domain",
	} {
		if _, _, err := render(t, values); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want one that names the value", values, err)
		}
	}
}

func TestEmptyValueWorksOrIsNamed(t *testing.T) {
	required := []string{"replicas", "image", "repository", "clusterKey", "secret", "tls", "enabled", "storage", "size"}
	check := func(name, values string) {
		_, _, err := kubernetes{version: "v1.34.0", lacksValues: true}.render(t, load(t), values)
		isNamed := err != nil && strings.HasPrefix(err.Error(), "values:") && strings.Contains(err.Error(), name)
		if isRequired := slices.Contains(required, name); isRequired && !isNamed || !isRequired && err != nil {
			t.Errorf("%s: got the error %v; the value is required: %t", values, err, isRequired)
		}
	}
	for name, value := range load(t).Values {
		check(name, name+":")
		members, _ := value.(map[string]any)
		for member := range members {
			check(member, name+": {"+member+": null}")
		}
	}
}

func TestSettingsKeepTheirValues(t *testing.T) {
	const given = `{http-without-cert: false, server-url: "", max-live-bytes: 0, http-hosts: [], log-format: text,
		history-bytes: 10737418240, max-live-runs: 3000000, oidc-groups-claim: "123"}`
	all, _, err := render(t, "tls: {clientCertificates: true}\nsettings: "+strings.ReplaceAll(given, "\t", " "))
	if err != nil {
		t.Fatal(err)
	}
	text := get[*corev1.ConfigMap](t, all, "ConfigMap/limpet").Data["limpet.yaml"]
	var got, want map[string]any
	if err := errors.Join(yaml.Unmarshal([]byte(text), &got), yaml.Unmarshal([]byte(given), &want)); err != nil {
		t.Fatal(err)
	}
	for name, value := range want {
		if !reflect.DeepEqual(got[name], value) {
			t.Errorf("%s is %#v, want %#v", name, got[name], value)
		}
	}
	checkSettings(t, text)
	node := get[*appsv1.StatefulSet](t, all, "StatefulSet/limpet").Spec.Template.Spec.Containers[0]
	for _, probe := range []*corev1.Probe{node.StartupProbe, node.LivenessProbe, node.ReadinessProbe} {
		if probe.HTTPGet != nil {
			t.Errorf("a probe requests %s, but the kubelet has no client certificate", probe.HTTPGet.Path)
		}
	}
}

// ambiguousNames are valid names of a release. Without quotes, YAML doesn't read them as strings, or a service can't
// start with them.
var ambiguousNames = []string{"123", "007", "1e3", "0x1f", "1.5", "true", "no", "y", "null", "2026-12-30", "1limpet", "a.b", strings.Repeat("1", 53)}

func TestNamesStayStrings(t *testing.T) {
	for _, name := range ambiguousNames {
		values := strings.ReplaceAll(`
image: {repository: "NAME", tag: "NAME", pullSecrets: ["NAME"]}
clusterKey: {secret: "NAME"}
tls: {secret: "NAME"}
storage: {className: "NAME"}
priorityClassName: "NAME"
podLabels: {"NAME": "NAME"}
podAnnotations: {"NAME": "NAME"}
nodeSelector: {"NAME": "NAME"}`, "NAME", name)
		all, _, err := kubernetes{version: "v1.34.0", name: name}.render(t, load(t), values)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		for key, object := range all {
			switch o := object.(type) {
			case *corev1.Service:
				if problems := validation.IsDNS1035Label(o.Name); len(problems) > 0 {
					t.Errorf("%s: %s: %s", name, key, problems)
				}
			case *appsv1.StatefulSet:
				pod, spec := o.Spec.Template, o.Spec.Template.Spec
				got := []string{
					pod.Labels["app.kubernetes.io/instance"], pod.Labels[name], pod.Annotations[name], spec.NodeSelector[name], spec.PriorityClassName,
					spec.ImagePullSecrets[0].Name, spec.Volumes[1].Secret.SecretName, spec.Volumes[2].Secret.SecretName,
					*o.Spec.VolumeClaimTemplates[0].Spec.StorageClassName,
				}
				if slices.ContainsFunc(got, func(s string) bool { return s != name }) {
					t.Errorf("%s has become %q", name, got)
				}
			}
		}
	}
}

// Newer versions of Kubernetes accept a service whose name starts with a digit. A new name would lose the volumes.
func TestInstalledReleaseKeepsItsName(t *testing.T) {
	service := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: "1a-limpet", Namespace: "1a"}}
	all, _, err := kubernetes{version: "v1.36.0", existing: []runtime.Object{service}, name: "1a"}.render(t, load(t), "")
	if err != nil {
		t.Fatal(err)
	}
	get[*appsv1.StatefulSet](t, all, "StatefulSet/1a-limpet")
}

// livenessProbe returns the liveness probe of the chart with its default values.
func livenessProbe(t *testing.T) *corev1.Probe {
	t.Helper()
	_, set := install(t, "", 0)
	return set.Spec.Template.Spec.Containers[0].LivenessProbe
}

func TestPortForBrowsersIsReachable(t *testing.T) {
	all, _, err := render(t, `settings: {browser: "0.0.0.0:8889", browser-origins: ["https://a.example"]}`)
	if err != nil {
		t.Fatal(err)
	}
	agree(t, all)
	checkSettings(t, get[*corev1.ConfigMap](t, all, "ConfigMap/limpet").Data["limpet.yaml"])
	ports := get[*corev1.Service](t, all, "Service/limpet").Spec.Ports
	open := get[*networkingv1.NetworkPolicy](t, all, "NetworkPolicy/limpet").Spec.Ingress[0].Ports
	if last := ports[len(ports)-1]; last.Port != 8889 || !slices.ContainsFunc(open, func(p networkingv1.NetworkPolicyPort) bool { return *p.Port == last.TargetPort }) {
		t.Errorf("the service has the ports %v, and the network policy %v", ports, open)
	}
}

func TestIngressLeadsTheHostsOfBrowsersToTheirPort(t *testing.T) {
	page, err := os.ReadFile("../../docs/cluster/kubernetes.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## Let browsers in\n")
	_, rest, _ := strings.Cut(section, "```yaml\n")
	fromManual, _, _ := strings.Cut(rest, "```")
	const on = "ingress: {enabled: true, tlsSecret: s}\nsettings: {browser: '0.0.0.0:8889', "
	for values, want := range map[string][]string{
		fromManual + "ingress: {enabled: true, tlsSecret: s}":                                  {"live.example.com", "*.example-ports.com"},
		on + "browser-url: 'https://a.example:8443/', browser-origins: ['https://b.example']}": {"a.example"},
		on + "browser-url: 'https://a.example/live', port-domain: Ports.Example}":              {"*.ports.example"},
	} {
		all, _, err := render(t, values)
		if err != nil {
			t.Fatal(err)
		}
		agree(t, all)
		checkSettings(t, get[*corev1.ConfigMap](t, all, "ConfigMap/limpet").Data["limpet.yaml"])
		ingress := get[*networkingv1.Ingress](t, all, "Ingress/limpet").Spec
		var hosts []string
		for _, rule := range ingress.Rules {
			hosts = append(hosts, rule.Host)
			to := rule.HTTP.Paths[0].Backend.Service
			ports := get[*corev1.Service](t, all, "Service/"+to.Name).Spec.Ports
			if !slices.ContainsFunc(ports, func(p corev1.ServicePort) bool { return p.Name == to.Port.Name && p.Port == 8889 }) {
				t.Errorf("%s leads to %v, which is not the port for browsers", rule.Host, to)
			}
		}
		if !slices.Equal(hosts, want) || !slices.Equal(ingress.TLS[0].Hosts, want) {
			t.Errorf("%s: got the hosts %q, and with TLS %q, want %q", values, hosts, ingress.TLS[0].Hosts, want)
		}
	}
	if all, _, err := render(t, `settings: {browser: "0.0.0.0:8889", port-domain: a.example}`); err != nil || all["Ingress/limpet"] != nil {
		t.Errorf("without ingress.enabled: got the error %v, or an ingress", err)
	}
}

func TestManualRoutesBrowsersToTheirPort(t *testing.T) {
	page, err := os.ReadFile("../../docs/cluster/kubernetes.md")
	_, section, _ := strings.Cut(string(page), "## Let browsers in\n")
	blocks := regexp.MustCompile("(?s)```yaml\n(.*?)```.*?```yaml\n(.*?)---\n(.*?)```").FindStringSubmatch(section)
	if err != nil || blocks == nil {
		t.Fatalf("the page has no values, route and policy (error: %v)", err)
	}
	type reference struct {
		Name, SectionName string
		Port              int32
	}
	var route, policy struct {
		Spec struct {
			Rules      []struct{ BackendRefs []reference }
			TargetRefs []reference
		}
	}
	all, _, err := render(t, blocks[1])
	if err := errors.Join(err, yaml.Unmarshal([]byte(blocks[2]), &route), yaml.Unmarshal([]byte(blocks[3]), &policy)); err != nil {
		t.Fatal(err)
	}
	backend, target := route.Spec.Rules[0].BackendRefs[0], policy.Spec.TargetRefs[0]
	isTarget := func(p corev1.ServicePort) bool { return p.Port == backend.Port && p.Name == target.SectionName }
	if ports := get[*corev1.Service](t, all, "Service/"+backend.Name).Spec.Ports; target.Name != backend.Name || !slices.ContainsFunc(ports, isTarget) {
		t.Errorf("the route leads to %v, and the policy applies to %v, but the service has the ports %v", backend, target, ports)
	}
}

func TestManualGivesEachWorkerAVolume(t *testing.T) {
	page, err := os.ReadFile("../../docs/cluster/kubernetes.md")
	_, rest, _ := strings.Cut(string(page), "```yaml\n")
	document, _, _ := strings.Cut(rest, "```")
	all := objects{}
	if err := errors.Join(err, all.add(document)); err != nil {
		t.Fatal(err)
	}
	set := get[*appsv1.StatefulSet](t, all, "StatefulSet/coder").Spec
	worker := set.Template.Spec.Containers[0]
	mount, disk := worker.VolumeMounts[0], worker.Env[0]
	if mount.Name != set.VolumeClaimTemplates[0].Name || disk.Name != "LIMPET_DISK" || disk.Value != mount.MountPath {
		t.Errorf("the variable %v is not the path of the pod's own volume %v", disk, mount)
	}
}
