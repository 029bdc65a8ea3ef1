package check

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// program is the path of the program limpet, with which the tests validate settings.
var program string

func TestMain(m *testing.M) {
	program = os.Getenv("LIMPET_BIN") // use this program instead of building one
	dir, err := os.MkdirTemp("", "limpet-deploy-")
	if err == nil && program == "" {
		program = filepath.Join(dir, "limpet")
		build := exec.Command("go", "build", "-o", program, "./cmd/limpet")
		build.Dir = "../.."
		var out []byte
		if out, err = build.CombinedOutput(); err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "build the program:", err)
		os.Exit(1)
	}
	code := m.Run()
	_ = os.RemoveAll(dir)
	os.Exit(code)
}

// run executes a command of limpet and returns its output. The test fails if the command fails.
func run(t *testing.T, env []string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Env = append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("limpet %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// secrets creates the certificate and the cluster key that the settings refer to, and returns their directory.
func secrets(t *testing.T) string {
	t.Helper()
	return secretsFor(t, "localhost")
}

// secretsFor is like [secrets], with a certificate for host.
func secretsFor(t *testing.T, host string) string {
	t.Helper()
	dir := t.TempDir()
	run(t, nil, "tls", "init", "node="+host, "--dir", dir)
	for from, to := range map[string]string{"node.crt": "tls.crt", "node.key": "tls.key"} {
		if err := os.Link(filepath.Join(dir, from), filepath.Join(dir, to)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "cluster.key"), []byte(run(t, nil, "keygen")), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

// checkSettings checks that `limpet server` would accept these settings. It replaces paths in /etc/limpet with those of
// the files that [secrets] creates.
func checkSettings(t *testing.T, settings string) {
	t.Helper()
	dir := secrets(t)
	file := filepath.Join(dir, "limpet.yaml")
	settings = strings.NewReplacer("/etc/limpet/tls", dir, "/etc/limpet/key", dir).Replace(settings)
	if err := os.WriteFile(file, []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, ip := range []string{"10.0.0.1", "fd00::a"} { // the StatefulSet appends the port to the IP address of the pod
		env := []string{"LIMPET_NAME=limpet-0"}
		for name, port := range map[string]string{"GRPC": "7077", "PEER": "7078", "GOSSIP": "7946", "HTTP": "8888"} {
			env = append(env, "LIMPET_ADVERTISE_"+name+"="+ip+":"+port)
		}
		run(t, env, "config", "validate", "--config", file)
	}
}
