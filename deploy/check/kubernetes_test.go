package check

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// The names of the release and of its namespace are numbers for YAML.
const (
	releaseName, releaseNamespace = "123", "456"
	setName                       = "limpet-123"
	upgrade                       = "helm upgrade " + releaseName + " $CHART "
)

// release is an installation of the chart on a real API server, whose pods are real nodes.
type release struct {
	*kubelet

	tokenCommand string // the command from the chart's notes that creates a token
}

func (r *release) install(flags string) {
	r.t.Helper()
	notes := r.run("helm install " + releaseName + " $CHART " + flags)
	r.tokenCommand = regexp.MustCompile(`kubectl .* limpet token create.*`).FindString(notes)
}

// limpet runs a command in the first pod, with the flags from the chart's notes.
func (r *release) limpet(command string) (string, error) {
	return r.exec(strings.Replace(r.tokenCommand, "token create --role client", command, 1))
}

// awaitCluster waits until the rollout has ended, and the cluster consists of n healthy voters.
func (r *release) awaitCluster(n int) {
	r.t.Helper()
	r.run("kubectl rollout status statefulset/" + setName)
	waitFor(r.t, fmt.Sprintf("the cluster has %d nodes", n), func() error {
		out, err := r.limpet("cluster status -o json")
		var status struct {
			Nodes []struct{ Voter, Healthy bool }
		}
		if err != nil || json.Unmarshal([]byte(out), &status) != nil || len(status.Nodes) != n {
			return fmt.Errorf("%s%w", out, err)
		}
		for _, node := range status.Nodes {
			if !node.Voter || !node.Healthy {
				return fmt.Errorf("not all nodes are healthy voters: %s", out)
			}
		}
		return nil
	})
}

// describe returns a text that changes if a pod is deleted, or if the number of replicas or the settings change.
func (r *release) describe() string {
	r.t.Helper()
	return r.run(`kubectl get pods,statefulset,configmap -l app.kubernetes.io/name=limpet -o ` +
		`'jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} {.metadata.deletionTimestamp} {.spec.replicas} {.data}{"\n"}{end}'`)
}

// refuseEach runs command lines that must be refused without a change.
func (r *release) refuseEach(want string, lines ...string) {
	r.t.Helper()
	before := r.describe()
	for _, line := range lines {
		r.refuse(line, want)
	}
	if after := r.describe(); after != before {
		r.t.Fatalf("refused commands have changed the release from\n%s\nto\n%s", before, after)
	}
}

// leave lets the node of a pod leave, with the commands that the refusal of upgradeLine contains.
func (r *release) leave(upgradeLine, pod string) {
	r.t.Helper()
	commands := regexp.MustCompile(`kubectl --namespace .*`).FindAllString(r.refuse(upgradeLine, pod+" has not left"), -1)
	if len(commands) != 2 {
		r.t.Fatalf("the refusal contains the commands %q, want two", commands)
	}
	if _, err := r.exec(commands[0]); err != nil {
		r.t.Fatal(err)
	}
	r.run("kubectl wait --for=condition=Ready=false --timeout=2m pod/" + pod)
	r.refuseEach(pod+" has not left", upgradeLine) // for Kubernetes, the node could also be down
	r.run(commands[1])
	// If the liveness probe failed, the kubelet would restart the node, and it would join again.
	if p := r.findNode(pod); p == nil || !p.passes(r.t.Context(), livenessProbe(r.t)) {
		r.t.Fatalf("%s fails its liveness probe after it has left", pod)
	}
}

func TestChartOnKubernetes(t *testing.T) {
	r := &release{kubelet: startKubelet(startControlPlane(t, releaseNamespace), setName+"."+releaseNamespace+".svc")}
	for _, step := range []struct {
		name string
		run  func(*release)
	}{
		{"the API server accepts all names", checkNames},
		{"install three nodes", installThree},
		{"an upgrade waits for a terminating pod", upgradeBesideTerminatingPod},
		{"grow to five nodes", growToFive},
		{"fewer replicas are refused", refuseFewerReplicas},
		{"shrink to three nodes", shrinkToThree},
		{"a stopped cluster keeps its size", stopAndStart},
		{"shrink to one node without the policies", shrinkToOne},
		{"install again, with client certificates for HTTP", installAgain},
	} {
		t.Log(step.name)
		step.run(r)
	}
}

func checkNames(r *release) {
	for _, name := range ambiguousNames {
		r.run("helm template " + name + " $CHART | kubectl apply --dry-run=server -f -")
	}
}

func installThree(r *release) {
	r.install("")
	r.awaitCluster(3)
	for _, command := range []string{"token create", "rate-limit put marker --limit 7"} {
		if _, err := r.limpet(command); err != nil {
			r.t.Fatal(err)
		}
	}
	r.refuseEach("has not left", upgrade+"--set replicas=1")
	r.refuseEach("must leave", "kubectl scale statefulset "+setName+" --replicas=1")
}

func upgradeBesideTerminatingPod(r *release) {
	r.freeze(setName + "-0")
	r.run("kubectl delete pod --wait=false " + setName + "-0")
	r.refuseEach("only 2 of 3 pods", upgrade+"--set upgradeGuard=check")
	pods := "kubectl get pods -o 'jsonpath={.items[*].metadata.uid} {.items[*].metadata.deletionTimestamp}'"
	before := r.run(pods)
	r.run(upgrade + "--set settings.lease-ttl=20s")
	waitFor(r.t, "the controller may not delete a pod", func() error {
		return r.check("kubectl get events --field-selector reason=FailedDelete | grep 'is terminating'")
	})
	if after := r.run(pods); after != before {
		r.t.Fatalf("the pods have changed from %s to %s", before, after)
	}
	r.freeze("")
	r.awaitCluster(3)
}

func growToFive(r *release) {
	r.run(upgrade + "--reuse-values --set replicas=5")
	r.awaitCluster(5)
}

func refuseFewerReplicas(r *release) {
	byChart := []string{
		upgrade + "--set replicas=3",
		upgrade + "--reuse-values --set replicas=1",
		upgrade + "--reuse-values --set replicas=3 --set upgradeGuard=none",
		upgrade + "--reset-values",
		upgrade + "--set settings.lease-ttl=30s", // the default is 3
	}
	byPolicy := []string{
		"helm rollback " + releaseName + " 1",
		"helm template " + releaseName + " $CHART | kubectl apply --server-side --force-conflicts --field-manager=helm -f -",
		"kubectl scale statefulset " + setName + " --replicas=4",
		"kubectl patch statefulset " + setName + ` -p '{"spec":{"replicas":3}}'`,
	}
	r.refuseEach("has not left", byChart...)
	r.refuseEach("must leave", byPolicy...)

	// The annotation is not enough while the nodes are ready.
	surplus := fmt.Sprintf("kubectl annotate pod %s-3 %[1]s-4 ", setName)
	r.run(surplus + "limpet.dev/left=true")
	r.refuseEach("has not left", byChart[0])
	r.refuseEach("must leave", byPolicy[2])
	r.run(surplus + "limpet.dev/left-")
}

func shrinkToThree(r *release) {
	line := upgrade + "--reuse-values --set replicas=3"
	r.leave(line, setName+"-4")
	r.refuseEach("must leave", "kubectl scale statefulset "+setName+" --replicas=3")

	// The other node is down, so it can't leave by itself.
	down := r.findNode(setName + "-3")
	if err := down.cmd.Process.Kill(); err != nil {
		r.t.Fatal(err)
	}
	r.run("kubectl wait --for=condition=Ready=false --timeout=2m pod/" + down.name)
	r.refuseEach(down.name+" has not left", line)
	waitFor(r.t, "a leader has removed the node", func() error {
		_, err := r.limpet("cluster remove --yes " + down.name)
		return err
	})
	r.run("kubectl annotate pod " + down.name + " limpet.dev/left=true")
	r.run(line)
	r.awaitCluster(3)
	r.run(fmt.Sprintf("kubectl delete pvc data-%s-3 data-%[1]s-4", setName))
}

func stopAndStart(r *release) {
	scale := "kubectl scale statefulset " + setName + " --replicas="
	r.run(scale + "0")
	r.run("kubectl wait --for=delete --timeout=2m pods --all")
	r.refuseEach("start all of them", scale+"1")
	r.refuseEach("Start all pods first", upgrade+"--reuse-values --set replicas=1")
	r.run(scale + "3")
	r.awaitCluster(3)
}

func shrinkToOne(r *release) {
	r.run(upgrade + "--reuse-values --set upgradeGuard=check")
	line := upgrade + "--reuse-values --set replicas=1 --force-conflicts" // `kubectl scale` has taken over the field
	r.leave(line, setName+"-2")
	r.leave(line, setName+"-1")
	r.run(line)
	r.awaitCluster(1)
}

func installAgain(r *release) {
	r.run("helm uninstall " + releaseName)
	r.run("kubectl wait --for=delete --timeout=2m pods --all")
	flags := "--set replicas=1 --set tls.clientCertificates=true --set settings.http-without-cert=false"
	r.refuse("helm install "+releaseName+" $CHART "+flags, "belongs to a further node")
	r.run(fmt.Sprintf("kubectl delete pvc data-%s-1 data-%[1]s-2", setName))
	r.install(flags)
	r.awaitCluster(1)
	if r.findNode(setName+"-0").passes(r.t.Context(), livenessProbe(r.t)) {
		r.t.Error("the HTTP port answers a client without a certificate")
	}
	if out, err := r.limpet("rate-limit list"); err != nil || !strings.Contains(out, "marker") {
		r.t.Errorf("the data of the first cluster is gone: %s%v", out, err)
	}
}
