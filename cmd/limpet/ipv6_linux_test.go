package main

import (
	"bytes"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Manifests for Kubernetes contain $(POD_IP):7946, so there are no brackets around an IPv6 address.
func TestThreeNodesFormAClusterOverIPv6(t *testing.T) {
	t.Parallel()
	if ln, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "[::1]:0"); err != nil {
		t.Skip("this machine has no IPv6: ", err)
	} else {
		_ = ln.Close()
	}
	nextPort := testkit.FreePorts(t)
	port := func() string {
		nextPort++
		return strconv.Itoa(nextPort)
	}
	gossip := []string{port(), port(), port()}
	var grpc string
	var dirs []string
	for i, own := range gossip {
		b := &testNode{T: t, dir: filepath.Join(t.TempDir(), "data"), name: "node-" + strconv.Itoa(i+1), env: []string{raftTimeout(3)}}
		var seeds []string
		for _, other := range gossip {
			if other != own {
				seeds = append(seeds, "::1:"+other)
			}
		}
		listen := []string{"[::1]", "[::]", "0.0.0.0"}[i]
		args := []string{"--bootstrap-expect", "3", "--join", strings.Join(seeds, ","), "--insecure"}
		for name, p := range map[string]string{"gossip": own, "peer": port(), "grpc": port(), "http": port()} {
			args = append(args, "--"+name, listen+":"+p, "--advertise-"+name, "::1:"+p)
			if name == "grpc" {
				grpc = "[::1]:" + p
			}
		}
		cmd := b.serverCommand(args...)
		var log bytes.Buffer
		cmd.Stderr = &log
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { stopNode(t, cmd, &log) })
		dirs = append(dirs, b.dir)
	}
	token := filepath.Join(dirs[2], "admin.token")
	testkit.WaitFor(t, "the cluster to form", func() bool { return readLine(token) != "" })
	var out, errs bytes.Buffer
	if code := run(t.Context(), []string{"cluster", "status", "--addr", grpc, "--token-file", token, "-o", "json"}, stdio{strings.NewReader(""), &out, &errs}); code != exitOK {
		t.Errorf("exit %d: %s%s", code, out.String(), errs.String())
	}
	for _, name := range []string{"node-1", "node-2", "node-3", "[::1]:"} {
		if !strings.Contains(out.String(), name) {
			t.Errorf("the status does not contain %s: %s", name, out.String())
		}
	}
}

func stopNode(t *testing.T, cmd *exec.Cmd, log *bytes.Buffer) {
	t.Helper()
	_ = cmd.Process.Signal(syscall.SIGTERM)
	_ = cmd.Wait()
	if t.Failed() {
		t.Log(log.String())
	}
}
