package devcluster

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Old releases stored the cluster key in dev.json. This release must find it there, and move it to the file
// cluster.key.
func TestAClusterOfAnEarlierBuildKeepsItsKey(t *testing.T) {
	const key = "MDEyMzQ1Njc4OWFiY2RlZg=="
	d := &Cluster{Dir: t.TempDir(), Base: testkit.FreePorts(t), Nodes: 1}
	old := fmt.Sprintf(`{"base_port":%d,"cluster_key":%q,"nodes":1}`, d.Base, key)
	if err := os.WriteFile(d.Path("dev.json"), []byte(old), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Prepare(false); err != nil {
		t.Fatal(err)
	}
	if got := readValue(d.Path("cluster.key")); got != key {
		t.Errorf("got key %q, want %q", got, key)
	}
	if strings.Contains(strings.Join(d.args(0), " ")+readValue(d.Path("dev.json")), key) {
		t.Error("the key is still in the arguments or in dev.json")
	}
}

// After a restart without --tls, clients must not send their tokens without encryption.
func TestAClusterKeepsItsTLS(t *testing.T) {
	dir, base := t.TempDir(), testkit.FreePorts(t)
	for _, c := range []struct{ asked, want string }{{"", ""}, {WithTLS, WithTLS}, {"", WithTLS}, {WithMTLS, WithMTLS}, {"", WithMTLS}} {
		d := &Cluster{Dir: dir, Base: base, Nodes: 1, TLS: c.asked}
		if _, err := d.Prepare(false); err != nil {
			t.Fatal(err)
		}
		if d.TLS != c.want {
			t.Errorf("with --tls=%q: got %q, want %q", c.asked, d.TLS, c.want)
		}
	}
}

// Each node must have ten ports of its own, and must get the gossip addresses of all other nodes.
func TestArgumentsOfANode(t *testing.T) {
	d := &Cluster{Dir: "/d", Base: 7000, Nodes: 3}
	want := "server --name node-2 --data-dir /d/node-2 --cluster-key-file /d/cluster.key --grpc 127.0.0.1:7010 --peer 127.0.0.1:7011 --gossip 127.0.0.1:7012 --http 127.0.0.1:7013" +
		" --bootstrap-expect 3 --broadcast-address ipv4:127.0.0.1:7000,127.0.0.1:7010,127.0.0.1:7020 --server-url http://127.0.0.1:7003 --lab-cluster /d" +
		" --join 127.0.0.1:7002 --join 127.0.0.1:7022"
	if got := strings.Join(d.args(1), " "); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	d.NoFaults = true
	if got, want := strings.Join(d.args(1), " "), strings.Replace(want, " --lab-cluster /d", "", 1); got != want {
		t.Errorf("without faults: got %s, want %s", got, want)
	}
	// If each node has its own host, all nodes use the same port numbers.
	d = &Cluster{Dir: "/d", Base: 7000, Nodes: 1, NoFaults: true, Hosts: []string{"10.0.0.1"}, Flags: func(n int) []string { return []string{"--flag", d.Name(n)} }}
	want = "server --name node-1 --data-dir /d/node-1 --cluster-key-file /d/cluster.key --grpc 10.0.0.1:7000 --peer 10.0.0.1:7001 --gossip 10.0.0.1:7002 --http 10.0.0.1:7003" +
		" --bootstrap-expect 1 --broadcast-address 10.0.0.1:7000 --server-url http://10.0.0.1:7003 --flag node-1"
	if got := strings.Join(d.args(0), " "); got != want {
		t.Errorf("with other hosts: got %s, want %s", got, want)
	}
}

func TestADirectoryHasOneCluster(t *testing.T) {
	for _, c := range []struct {
		fixed bool
		now   Cluster
		base  int
		err   string
	}{
		{false, Cluster{Base: 9000, Nodes: 3}, 7000, ""}, // shells and programs still have these ports
		{true, Cluster{Base: 7000, Nodes: 3}, 7000, ""},
		{true, Cluster{Base: 9000, Nodes: 3}, 9000, ""},
		{false, Cluster{Base: 7000, Nodes: 5}, 0, "use --nodes 3"},
	} {
		c.now.Dir = t.TempDir()
		err := c.now.reuseExisting(&Cluster{Dir: c.now.Dir, Base: 7000, Nodes: 3, Key: "k"}, c.fixed)
		if c.err != "" {
			if err == nil || !strings.Contains(err.Error(), c.err) {
				t.Errorf("got error %v, want %q", err, c.err)
			}
		} else if err != nil || c.now.Base != c.base || c.now.Key != "k" {
			t.Errorf("got %+v, %v, want base port %d", c.now, err, c.base)
		}
	}
}
