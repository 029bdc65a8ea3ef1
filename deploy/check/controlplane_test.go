package check

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
)

// controlPlane is a real etcd, API server and controller manager on loopback. It has no scheduler and no kubelet.
type controlPlane struct {
	t         *testing.T
	bin, dir  string // directories of the programs, and of their data
	namespace string // of all commands
	core      *corev1client.CoreV1Client
}

// startControlPlane starts the programs in $KUBERNETES_BIN for the duration of the test, and creates the namespace.
func startControlPlane(t *testing.T, namespace string) *controlPlane {
	t.Helper()
	c := &controlPlane{t: t, bin: os.Getenv("KUBERNETES_BIN"), dir: secrets(t), namespace: namespace}
	if c.bin == "" {
		t.Skip("KUBERNETES_BIN is not set; `make suite NAME=deploy` installs Kubernetes and sets it")
	}
	ports, token := freePorts(t, 3), rand.Text()
	etcd, server := "http://127.0.0.1:"+ports[0], "https://127.0.0.1:"+ports[2]
	ca, cert, key := c.path("ca.crt"), c.path("tls.crt"), c.path("tls.key")
	writeFile(t, c.path("tokens.csv"), token+",admin,admin,system:masters\n")
	writeFile(t, c.path("kubeconfig"), fmt.Sprintf(`
{apiVersion: v1, kind: Config, current-context: test,
 clusters: [{name: test, cluster: {server: %q, certificate-authority: %q, tls-server-name: localhost}}],
 users: [{name: test, user: {token: %q}}],
 contexts: [{name: test, context: {cluster: test, user: test, namespace: %q}}]}`, server, ca, token, namespace))

	c.startServer("etcd", "--data-dir", c.path("etcd"), "--listen-client-urls", etcd, "--advertise-client-urls", etcd,
		"--listen-peer-urls", "http://127.0.0.1:"+ports[1])
	c.startServer("kube-apiserver", "--etcd-servers", etcd, "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
		"--secure-port", ports[2], "--tls-cert-file", cert, "--tls-private-key-file", key, "--endpoint-reconciler-type=none",
		"--token-auth-file", c.path("tokens.csv"), "--authorization-mode=RBAC", "--service-cluster-ip-range=10.0.0.0/24",
		"--service-account-issuer", server, "--service-account-key-file", cert, "--service-account-signing-key-file", key)
	waitFor(t, "the API server is ready", func() error { return c.check("kubectl get --raw /readyz") })
	c.startServer("kube-controller-manager", "--kubeconfig", c.path("kubeconfig"), "--secure-port=0", "--leader-elect=false",
		"--use-service-account-credentials", "--controllers=statefulset,garbagecollector,serviceaccount,pvc-protection")
	c.run("kubectl create namespace " + namespace)

	var err error
	c.core, err = corev1client.NewForConfig(&rest.Config{
		Host: server, BearerToken: token, QPS: -1, TLSClientConfig: rest.TLSClientConfig{CAFile: ca, ServerName: "localhost"},
	})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *controlPlane) path(name string) string { return filepath.Join(c.dir, name) }

// startServer runs a program until the test ends. If the test fails, the end of the program's log is printed.
func (c *controlPlane) startServer(name string, args ...string) {
	c.t.Helper()
	cmd := exec.CommandContext(c.t.Context(), filepath.Join(c.bin, name), args...)
	if err := startWithLog(cmd, c.path(name+".log")); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		_ = cmd.Wait() // the end of the context has killed it
		logIfFailed(c.t, c.path(name+".log"))
	})
}

// shell runs a command line in which helm and kubectl use this control plane, and $CHART is the chart's directory.
func (c *controlPlane) shell(line string) (string, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-o", "pipefail", "-c", line)
	cmd.Env = []string{
		"PATH=" + c.bin + ":" + os.Getenv("PATH"), "HOME=" + c.dir, "KUBECONFIG=" + c.path("kubeconfig"), "CHART=../helm/limpet",
	}
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", line, err, out)
	}
	return string(out), err
}

// check returns an error if a command line fails.
func (c *controlPlane) check(line string) error {
	_, err := c.shell(line)
	return err
}

// run returns the output of a command line. The test ends if the command fails.
func (c *controlPlane) run(line string) string {
	c.t.Helper()
	out, err := c.shell(line)
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

// refuse runs a command line that must fail, and whose output must contain want. It returns the output.
func (c *controlPlane) refuse(line, want string) string {
	c.t.Helper()
	out, err := c.shell(line)
	if err == nil || !strings.Contains(out, want) {
		c.t.Fatalf("%s: want a refusal with %q, got the error %v and the output\n%s", line, want, err, out)
	}
	return out
}

// patience limits each step of a test. It is generous, because the machine may be busy.
const patience = 3 * time.Minute

// waitFor waits until check returns nil.
func waitFor(t *testing.T, condition string, check func() error) {
	t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(300 * time.Millisecond) {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s: %v", condition, err)
		}
	}
}

// freePorts returns n different ports that are free on loopback.
func freePorts(t *testing.T, n int) (ports []string) {
	t.Helper()
	for range n {
		l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = l.Close() }()
		ports = append(ports, strconv.Itoa(l.Addr().(*net.TCPAddr).Port))
	}
	return ports
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// startWithLog starts a command, and appends its output to the file at path.
func startWithLog(cmd *exec.Cmd, path string) error {
	log, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()
	cmd.Stdout, cmd.Stderr = log, log
	return cmd.Start()
}

func logIfFailed(t *testing.T, path string) {
	t.Helper()
	if text, err := os.ReadFile(path); err == nil && t.Failed() {
		t.Logf("the end of %s:\n%s", filepath.Base(path), text[max(0, len(text)-1500):])
	}
}
