package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// SDKs use the HTTP address in the token for lists, crons and filters, and the Go SDK accepts only one gRPC address.
// Both addresses must work while any one of the nodes is down.
func TestTokenAddressWorksWithoutAnyOneNode(t *testing.T) {
	t.Parallel()
	d := prepareTestCluster(t, &devcluster.Cluster{Nodes: 3, TLS: devcluster.WithTLS, Balanced: true})
	if err := d.Balance(t.Context()); err != nil {
		t.Fatal(err)
	}
	formed, err := d.Start(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	claims, err := auth.UnverifiedClaims(formed.Token)
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(claims.GRPCAddress, ",") {
		t.Fatalf("the token has the list %q, want one address", claims.GRPCAddress)
	}
	secure, err := d.TLSConfig()
	if err != nil {
		t.Fatal(err)
	}
	client := &http.Client{Transport: tlsfiles.Transport(secure), Timeout: testkit.Patience}
	get := func() error {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, fmt.Sprintf("%s/api/v1/tenants/%s/workflows/crons", claims.ServerURL, claims.Tenant), http.NoBody)
		if err != nil {
			return err
		}
		r.Header.Set("Authorization", "Bearer "+formed.Token)
		res, err := client.Do(r)
		if err != nil {
			return err
		}
		text, err := io.ReadAll(res.Body)
		if err = errors.Join(err, res.Body.Close()); err == nil && res.StatusCode != http.StatusOK {
			err = fmt.Errorf("%s: %s", res.Status, text)
		}
		return err
	}
	if err := get(); err != nil {
		t.Fatal(err)
	}
	status := func() error {
		code, _, errs := runCLI(t, "cluster", "status", "--addr", claims.GRPCAddress, "--token", formed.Token, "--tls-ca", d.Path("tls", "ca.crt"))
		if code != exitOK {
			return fmt.Errorf("gRPC: exit %d with %s", code, errs)
		}
		return nil
	}
	act := func(_ devcluster.Act, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for n := range d.Nodes {
		name := d.Name(n)
		act(d.Kill(t.Context(), name))
		if err := errors.Join(get(), status()); err != nil {
			t.Errorf("%s is dead: %v", name, err)
		}
		if _, _, err := d.Restart(t.Context(), name); err != nil {
			t.Fatal(err)
		}
		if err := get(); err != nil {
			t.Errorf("%s has restarted: %v", name, err)
		}
		if _, err := d.AwaitFormed(t.Context()); err != nil { // the next node may only die when this one has returned
			t.Fatal(err)
		}
	}
	act(d.Freeze(t.Context(), d.Name(0)))
	if err := get(); err != nil && get() != nil { // the first request may use a connection to the frozen node, which is then closed
		t.Errorf("%s is frozen: %v", d.Name(0), err)
	}
	act(d.Thaw(t.Context(), d.Name(0)))
}

// A node without a leader refuses streams after two seconds. `limpet dev` must not report the cluster as ready before
// all nodes accept them again.
func TestFormedClusterIsReadyAfterASlowStart_Release(t *testing.T) {
	d := prepareTestCluster(t, &devcluster.Cluster{Nodes: 3})
	for n := range d.Nodes {
		if n == d.Nodes-1 {
			time.Sleep(3 * time.Second)
		}
		if err := d.StartNode(n); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := d.AwaitFormed(t.Context()); err != nil {
		t.Fatal(err)
	}
	for n := range d.Nodes {
		if code, out, _ := runCLI(t, "check", "--node", "--addr", d.GRPC(n)); code != exitOK {
			t.Errorf("%s: %s", d.Name(n), out)
		}
	}
}

// The test kills the leader and a worker. The runs of the demo notice if this loses any data.
func TestDemoLosesNoData(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "dev", "--demo", "--check", "--demo-runs", "8", "--demo-step", "100ms",
		"--base-port", strconv.Itoa(testkit.FreePorts(t)))
	cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), raftTimeout(3))
	raw, err := cmd.CombinedOutput()
	out := string(raw)
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, want := range []string{
		`killed the leader, node-\d; node-\d became leader`, `started node-\d again; killed the worker gpu-\d`, `SOFT runs of gpu-\d moved`,
		`0 failed, 0 still running`, `steps completed +[1-9]\d+\n`, `steps duplicated +0\n`, `steps lost +0\n`, `pins moved, HARD +0\n`, `pins moved, SOFT +[1-9]`, `no step was lost or duplicated, and no HARD run moved`,
		`all conversations stayed warm`, `replaced the worker chat-\d`, `12 conversations with \d+ messages: [1-9]\d* moved with their history`,
		`stopped; deleted \S+/limpet-demo-\d+ `,
	} {
		if !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("the report lacks %q:\n%s", want, out)
		}
	}
	if left, err := os.ReadDir(cmd.Dir); err != nil || len(left) > 0 {
		t.Errorf("the demo left %v behind, %v", left, err)
	}
}

func TestDemoReportsInvalidFlags(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	t.Chdir(t.TempDir())
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"dev --check", exitUsage, "--demo"},
		{"dev --demo --demo-runs 0", exitUsage, "--demo-runs is 0"},
		{"dev --demo --demo-step 0s", exitUsage, "--demo-step is 0s"},
		{"dev --nodes 2", exitUsage, "--nodes is 2"},
		{"lab kill leader", exitNotFound, "--data-dir"},
	} {
		code, _, errs := runCLI(t, strings.Fields(c.args)...)
		checkWording(c.args, errs)
		if code != c.code || !strings.Contains(errs, c.want) {
			t.Errorf("%s: exit %d with %q", c.args, code, errs)
		}
	}
}
