package check

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// kubelet replaces the scheduler, the kubelet and DNS of Kubernetes. It runs each pod of the chart as a process of Limpet,
// without a container. The process uses the pod's arguments, variables, settings and readiness probe, with the test's paths
// and ports. Each pod gets a new loopback address, and each volume claim gets a directory.
type kubelet struct {
	*controlPlane

	secretDir string   // stands for both secrets
	ports     []string // stand for 7077, 7078, 7946 and 8888

	mu    sync.Mutex
	nodes map[types.UID]*podProcess
	// frozen is the name of a pod that the kubelet leaves alone, so that it stays ready while it terminates.
	frozen string
}

// podProcess is the node of a pod.
type podProcess struct {
	name, ip string
	replacer *strings.Replacer // replaces the paths and addresses of the container
	cmd      *exec.Cmd
	exited   chan struct{}
}

func (p *podProcess) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// startKubelet runs the pods of the namespace until the test ends. The nodes' certificate is valid for serverName.
func startKubelet(c *controlPlane, serverName string) *kubelet {
	t := c.t
	t.Helper()
	k := &kubelet{controlPlane: c, secretDir: secretsFor(t, serverName), ports: freePorts(t, 4), nodes: map[types.UID]*podProcess{}}
	var loop sync.WaitGroup
	var lastErr error // usually a conflict with the controller, which the next round resolves
	loop.Go(func() {
		for ctx := t.Context(); ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			if err := k.syncPods(ctx); err != nil && ctx.Err() == nil {
				lastErr = err
			}
		}
	})
	t.Cleanup(func() {
		loop.Wait()
		for _, p := range k.nodes {
			<-p.exited
		}
		logs, _ := filepath.Glob(k.path("pod-*.log"))
		for _, log := range logs {
			logIfFailed(t, log)
		}
		if t.Failed() {
			t.Logf("the last error of the kubelet: %v", lastErr)
		}
	})
	return k
}

func (k *kubelet) syncPods(ctx context.Context) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	pods := k.core.Pods(k.namespace)
	list, err := pods.List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	for _, pod := range list.Items {
		switch p := k.nodes[pod.UID]; {
		case pod.Name == k.frozen:
		case pod.DeletionTimestamp != nil && p != nil && !p.hasExited():
			err = p.cmd.Process.Signal(syscall.SIGTERM)
			<-p.exited
		case pod.DeletionTimestamp != nil:
			err = pods.Delete(ctx, pod.Name, metav1.DeleteOptions{GracePeriodSeconds: new(int64(0)), Preconditions: &metav1.Preconditions{UID: &pod.UID}})
		case pod.Spec.NodeName == "": // the API server deletes a pod without a machine at once
			err = pods.Bind(ctx, &corev1.Binding{ObjectMeta: metav1.ObjectMeta{Name: pod.Name}, Target: corev1.ObjectReference{Name: "machine"}}, metav1.CreateOptions{})
		case p == nil:
			err = k.startNode(ctx, &pod)
		default:
			err = k.reportReadiness(ctx, &pod, p)
		}
		if err != nil {
			return fmt.Errorf("pod %s: %w", pod.Name, err)
		}
	}
	return nil
}

func (k *kubelet) startNode(ctx context.Context, pod *corev1.Pod) error {
	claim, err := k.core.PersistentVolumeClaims(k.namespace).Get(ctx, "data-"+pod.Name, metav1.GetOptions{})
	if err != nil {
		return err
	}
	config, err := k.core.ConfigMaps(k.namespace).Get(ctx, pod.OwnerReferences[0].Name, metav1.GetOptions{})
	if err != nil {
		return err
	}
	ip, volume, settingsFile := fmt.Sprintf("127.0.77.%d", len(k.nodes)+1), k.path(string(claim.UID)), k.path(string(pod.UID)+".yaml")
	p := &podProcess{name: pod.Name, ip: ip, exited: make(chan struct{}), replacer: strings.NewReplacer(
		"/etc/limpet/settings/limpet.yaml", settingsFile, "/etc/limpet/tls", k.secretDir, "/etc/limpet/key", k.secretDir,
		"/var/lib/limpet", volume, "$(POD_IP)", ip, "127.0.0.1", ip,
		":7077", ":"+k.ports[0], ":7078", ":"+k.ports[1], ":7946", ":"+k.ports[2], ":8888", ":"+k.ports[3],
	)}
	peers := "- " + ip + ":7946\n" // the addresses that DNS would return for the service of the nodes
	for _, other := range k.nodes {
		if !other.hasExited() {
			peers += "- " + other.ip + ":7946\n"
		}
	}
	settings := regexp.MustCompile(`- \S+-nodes:7946\n`).ReplaceAllString(config.Data["limpet.yaml"], peers)
	if err := os.WriteFile(settingsFile, []byte(p.replacer.Replace(settings)), 0o600); err != nil {
		return err
	}
	container := pod.Spec.Containers[0]
	p.cmd = p.command(ctx, container.Args)
	env := []string{
		"LIMPET_NAME=" + pod.Name, "LIMPET_DATA_DIR=/var/lib/limpet",
		"LIMPET_GRPC=$(POD_IP):7077", "LIMPET_PEER=$(POD_IP):7078", "LIMPET_GOSSIP=$(POD_IP):7946", "LIMPET_HTTP=$(POD_IP):8888",
	}
	for _, v := range container.Env {
		if v.ValueFrom == nil {
			env = append(env, v.Name+"="+v.Value)
		}
	}
	for _, v := range env {
		p.cmd.Env = append(p.cmd.Env, p.replacer.Replace(v))
	}
	if err := startWithLog(p.cmd, k.path("pod-"+pod.Name+".log")); err != nil {
		return err
	}
	go func() {
		_ = p.cmd.Wait()
		close(p.exited)
	}()
	k.nodes[pod.UID] = p
	return nil
}

// command returns the command that runs limpet with args as if in the pod.
func (p *podProcess) command(ctx context.Context, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program)
	cmd.Env = []string{}
	for _, arg := range args {
		cmd.Args = append(cmd.Args, p.replacer.Replace(arg))
	}
	return cmd
}

// passes runs a probe, and reports whether it has succeeded.
func (p *podProcess) passes(ctx context.Context, probe *corev1.Probe) bool {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if probe.Exec != nil {
		return p.command(ctx, probe.Exec.Command[1:]).Run() == nil
	}
	url := p.replacer.Replace(strings.ToLower(string(probe.HTTPGet.Scheme)) + "://$(POD_IP):8888" + probe.HTTPGet.Path)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return false
	}
	// Like the kubelet, don't verify the certificate.
	res, err := (&http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}).RoundTrip(req) //nolint:gosec // see above
	if err != nil {
		return false
	}
	_ = res.Body.Close()
	return res.StatusCode == http.StatusOK
}

// reportReadiness runs the readiness probe, and updates the pod's status if the result has changed.
func (k *kubelet) reportReadiness(ctx context.Context, pod *corev1.Pod, p *podProcess) error {
	ready := corev1.ConditionFalse
	if p.passes(ctx, pod.Spec.Containers[0].ReadinessProbe) {
		ready = corev1.ConditionTrue
	}
	if old := pod.Status.Conditions; len(old) == 1 && old[0].Type == corev1.PodReady && old[0].Status == ready {
		return nil
	}
	since := metav1.NewTime(time.Now().Add(-time.Minute)) // so that the test doesn't wait for minReadySeconds
	pod.Status.Phase, pod.Status.Conditions = corev1.PodRunning, []corev1.PodCondition{{Type: corev1.PodReady, Status: ready, LastTransitionTime: since}}
	_, err := k.core.Pods(k.namespace).UpdateStatus(ctx, pod, metav1.UpdateOptions{})
	return err
}

// freeze makes the kubelet leave the pod with this name alone. An empty name ends that.
func (k *kubelet) freeze(pod string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.frozen = pod
}

// findNode returns the running node of a pod, or nil.
func (k *kubelet) findNode(pod string) *podProcess {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range k.nodes {
		if p.name == pod && !p.hasExited() {
			return p
		}
	}
	return nil
}

// exec runs a line of the form "kubectl ... exec POD -- limpet ...", and returns its output.
func (k *kubelet) exec(line string) (string, error) {
	m := regexp.MustCompile(`exec (\S+) -- limpet (.*)`).FindStringSubmatch(line)
	if m == nil {
		return "", fmt.Errorf("no command for a pod in %q", line)
	}
	p := k.findNode(m[1])
	if p == nil {
		return "", fmt.Errorf("the pod %s is not running", m[1])
	}
	args := strings.Fields(m[2])
	if !strings.Contains(line, "--addr") { // the default address
		args = append(args, "--addr", "127.0.0.1:7077")
	}
	out, err := p.command(k.t.Context(), args).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", m[0], err, out)
	}
	return string(out), err
}
