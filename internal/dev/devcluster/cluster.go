// Package devcluster starts clusters on this machine, for `limpet dev`, the fault lab, benchmarks and tests. Each node
// is a process, so that it can be killed, frozen and restarted. The directory of a cluster describes it, so other
// processes of the same user can open the cluster with [Load].
package devcluster

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/dev/devenv"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/host/textfile"
)

// Each node uses a block of ten ports. The constants for ports are offsets from the first port of the block.
const (
	portsPerNode      = 10
	peerPort          = 1
	gossipPort        = 2
	httpPort          = 3
	browserPort       = 6
	portRetryDistance = 100 // distance to the next ports to try if a port is taken
	// The ports of [Cluster.Balance], in the block of the first node.
	anyHTTPPort    = 4
	anyGRPCPort    = 5
	anyBrowserPort = 7
)

const maxNodes = 5

const (
	// BasePort is the default first port of the first node.
	BasePort = 7077
	// DefaultDir is the default directory of a cluster.
	DefaultDir = devenv.DefaultDir

	localOrigins = "http://localhost:*,http://127.0.0.1:*,http://[::1]:*,https://localhost:*,https://127.0.0.1:*"
)

// Cluster is a development cluster. The file dev.json in its directory contains the fields with JSON names.
type Cluster struct {
	Dir  string `json:"dir"`
	Base int    `json:"base_port"`
	// Key is only set in dev.json files of old releases. The cluster key is in the file cluster.key.
	Key   string `json:"cluster_key,omitempty"`
	Nodes int    `json:"nodes"`
	TLS   string `json:"tls,omitempty"` // "", [WithTLS] or [WithMTLS]
	// Balanced is true if a process runs [Cluster.Balance]. Then tokens contain the addresses that this process serves.
	// Otherwise, they contain the HTTP address of the first node, and the gRPC addresses of all nodes.
	Balanced bool `json:"balanced,omitempty"`
	// Browsers is true if the nodes have a port for browsers, which pages on this machine can use.
	Browsers bool `json:"browsers,omitempty"`
	// ParkAfter is the value of the nodes' flag --lab-park-after. If it is 0, they don't get the flag.
	ParkAfter time.Duration `json:"park_after,omitempty"`
	// Workers contains the names of the demo's workers.
	Workers []string `json:"workers,omitempty"`
	// Disk is the directory for the folders of keys if it is outside Dir, and otherwise empty. See [Cluster.DiskPath].
	Disk string `json:"disk,omitempty"`
	// Project is the directory of the user's project. If it is set, a new disk is created outside the project.
	Project string `json:"-"`
	// Program is the path of the program that nodes and workers run. If it is empty, they run the program of this
	// process.
	Program string `json:"-"`
	// Programs contains the programs of single nodes that don't run Program, for example during an upgrade.
	Programs map[int]string `json:"-"`
	// NoFaults starts nodes without the flag --lab-cluster, which lets admins kill processes from the dashboard.
	NoFaults bool `json:"-"`
	// Hosts contains the IP address of each node. If it is empty, all nodes use 127.0.0.1, and the ports of each node
	// are ten higher than the ports of the node before.
	Hosts []string `json:"-"`
	// Flags and Settings are more flags and environment variables of all nodes. Flags may be nil.
	Flags    func(n int) []string `json:"-"`
	Settings []string             `json:"-"`
	// Wrap, if not nil, returns the command line that runs a node's command line, for example in a network namespace.
	Wrap func(node string, args []string) []string `json:"-"`
	// LogDir is the directory of the nodes' logs. If it is empty, each node has its log in its data directory.
	LogDir string `json:"-"`

	exits chan Exit // see Exits
}

// Kind is the type of an [Error].
type Kind int

// Types of errors.
const (
	// BadInput reports an invalid value.
	BadInput Kind = iota + 1
	// NotFound reports that a cluster, node or worker doesn't exist.
	NotFound
	// Conflict reports that the cluster or another program is in a state that prevents the operation.
	Conflict
)

// Error is an error that the user can correct.
type Error struct {
	Kind Kind
	Text string
}

// Error returns the problem and its solution.
func (e *Error) Error() string { return e.Text }

func newErrorf(kind Kind, format string, args ...any) error {
	return &Error{kind, fmt.Sprintf(format, args...)}
}

// Name returns the name of node n. Numbers of nodes start at 0, and their names at node-1.
func (d *Cluster) Name(n int) string { return "node-" + strconv.Itoa(n+1) }

func (d *Cluster) addr(n, port int) string {
	if len(d.Hosts) > 0 {
		return net.JoinHostPort(d.Hosts[n], strconv.Itoa(d.Base+port))
	}
	return "127.0.0.1:" + strconv.Itoa(d.Base+portsPerNode*n+port)
}

// GRPC returns the address of node n for SDKs and commands.
func (d *Cluster) GRPC(n int) string { return d.addr(n, 0) }

// HTTP returns the URL of node n, without a slash at the end.
func (d *Cluster) HTTP(n int) string { return d.scheme() + "://" + d.addr(n, httpPort) }

// URL returns the HTTP address of the cluster, which tokens contain, without a slash at the end.
func (d *Cluster) URL() string {
	if d.Balanced {
		return d.scheme() + "://" + d.addr(0, anyHTTPPort)
	}
	return d.HTTP(0)
}

// BrowserURL returns the address of the port for browsers, which tickets contain.
func (d *Cluster) BrowserURL() string {
	if d.Balanced {
		return d.scheme() + "://" + d.addr(0, anyBrowserPort)
	}
	return d.BrowserPort(0)
}

// portDomain returns the setting port-domain. It needs no DNS, because browsers resolve all names under localhost to loopback.
func (d *Cluster) portDomain() string {
	if d.TLS != "" { // clients refuse a certificate for *.localhost, whose wildcard covers a whole top-level domain
		return "ports.localhost"
	}
	return "localhost"
}

// BrowserPort returns the URL of node n for browsers.
func (d *Cluster) BrowserPort(n int) string { return d.scheme() + "://" + d.addr(n, browserPort) }

// AnyGRPC returns a gRPC address that works while any node is ready: [Cluster.Balance] passes connections to it on to
// such a node.
func (d *Cluster) AnyGRPC() string { return d.addr(0, anyGRPCPort) }

// Path returns the path of a file in the cluster's directory.
func (d *Cluster) Path(parts ...string) string {
	return filepath.Join(append([]string{d.Dir}, parts...)...)
}

// SDKAddress returns the gRPC address for tokens and SDKs. If possible, it is a single address that works while any node
// is down, because the SDK for Go refuses a list, and the SDK for TypeScript starts runs only through its first address.
func (d *Cluster) SDKAddress() string {
	switch {
	case d.Balanced:
		return d.AnyGRPC()
	case d.Nodes == 1:
		return d.GRPC(0)
	}
	return d.HostPort()
}

// HostPort returns the gRPC addresses of all nodes as a list in gRPC's form.
func (d *Cluster) HostPort() string {
	all := make([]string, d.Nodes)
	for n := range all {
		all[n] = d.GRPC(n)
	}
	return "ipv4:" + strings.Join(all, ",")
}

// args returns the command line of node n, without the program.
func (d *Cluster) args(n int) []string {
	out := []string{
		"server", "--name", d.Name(n), "--data-dir", d.Path(d.Name(n)), "--cluster-key-file", d.Path("cluster.key"),
		"--grpc", d.GRPC(n), "--peer", d.addr(n, peerPort), "--gossip", d.addr(n, gossipPort), "--http", d.addr(n, httpPort),
		"--bootstrap-expect", strconv.Itoa(d.Nodes), "--broadcast-address", d.SDKAddress(), "--server-url", d.URL(),
	}
	if !d.NoFaults {
		out = append(out, "--lab-cluster", d.Dir)
	}
	if d.Browsers {
		out = append(out, "--browser", d.addr(n, browserPort), "--browser-url", d.BrowserURL(), "--browser-origins", localOrigins, "--port-domain", d.portDomain())
	}
	out = append(out, d.tlsArgs(n)...)
	for o := range d.Nodes {
		if o != n {
			out = append(out, "--join", d.addr(o, gossipPort))
		}
	}
	if d.ParkAfter > 0 {
		out = append(out, "--lab-park-after", d.ParkAfter.String())
	}
	if d.Flags != nil {
		out = append(out, d.Flags(n)...)
	}
	return out
}

// check returns an error for the first invalid field.
func (d *Cluster) check() error {
	if d.Nodes != 1 && d.Nodes != 3 && d.Nodes != maxNodes {
		return newErrorf(BadInput, "--nodes is %d: must be 1, 3 or 5", d.Nodes)
	}
	if last := 1<<16 - portsPerNode*d.Nodes; d.Base < 1 || d.Base > last {
		return newErrorf(BadInput, "--base-port is %d: must be 1 to %d, because each node uses 10 ports", d.Base, last)
	}
	return d.checkTLS()
}

// Prepare creates the directory, the cluster key and the certificates, and finds free ports. If the directory contains
// a cluster, Prepare uses it. The notes are for the user. If fixedPort is true, Prepare returns an error if a port is
// taken.
func (d *Cluster) Prepare(fixedPort bool) (notes []string, err error) {
	if err := d.check(); err != nil {
		return nil, err
	}
	if err := d.makeDirAbsolute(); err != nil {
		return nil, err
	}
	open, err := files.RestrictDir(d.Dir, "dev.json", lockFileName, "cluster.key", "dev-key.json", "token", "env", "addr", "tls", "node-?", "node-?.pid")
	if err != nil {
		return nil, fmt.Errorf("check the data directory: %w", err)
	}
	if len(open) > 0 {
		notes = append(notes, "other users could read "+open[0]+"; changed its permissions to owner only")
	}
	old, err := readDescription(d.Dir)
	switch {
	case err == nil:
		if err := d.reuseExisting(old, fixedPort); err != nil {
			return nil, err
		}
		notes = append(notes, "continuing with the data of the last start")
	case !errors.Is(err, os.ErrNotExist):
		return nil, fmt.Errorf("%w; to start empty, use --fresh", err)
	}
	if err := errors.Join(d.writeKey(), d.makeCertificates()); err != nil {
		return nil, err
	}
	want := d.Base
	if err := d.findPorts(fixedPort); err != nil {
		return nil, err
	}
	if d.Base != want {
		notes = append(notes, fmt.Sprintf("port %d or a port next to it is in use; using the ports from %d", want, d.Base))
	}
	if old != nil && old.URL() != d.URL() { // the nodes need a moment to replace the tokens with the old address
		for n := range d.Nodes {
			if err := os.Remove(d.Path(d.Name(n), "admin.token")); err != nil && !errors.Is(err, os.ErrNotExist) {
				return nil, fmt.Errorf("remove an old token: %w", err)
			}
		}
	}
	diskNotes, err := d.prepareDisk()
	if err != nil {
		return nil, err
	}
	return append(notes, diskNotes...), d.saveDescription()
}

func (d *Cluster) makeDirAbsolute() (err error) {
	if d.Dir, err = filepath.Abs(d.Dir); err != nil {
		return fmt.Errorf("check the data directory: %w", err)
	}
	return nil
}

// reuseExisting makes d the same cluster as old, which is in the directory of d. It takes over the disk of old, its ports unless
// fixedPort is true, and its TLS setting unless d has one.
func (d *Cluster) reuseExisting(old *Cluster, fixedPort bool) error {
	if old.Running() {
		return d.runningError()
	}
	if old.Nodes != d.Nodes {
		return newErrorf(Conflict, "%s contains a cluster with %d node(s): use --nodes %[2]d to continue with its data, or --nodes %d --fresh to start empty",
			d.Dir, old.Nodes, d.Nodes)
	}
	d.Key, d.Disk = old.Key, old.Disk
	if !fixedPort {
		d.Base = old.Base
	}
	if d.TLS == "" {
		d.TLS = old.TLS // otherwise, clients would send their tokens without encryption
	}
	return nil
}

// writeKey writes the cluster key to a file, unless the file exists. The key must not be an argument of the nodes,
// because all users of this machine can read these arguments.
func (d *Cluster) writeKey() (err error) {
	key := d.Key
	d.Key = ""
	if _, err := os.Stat(d.Path("cluster.key")); err == nil {
		return nil
	}
	if key == "" {
		if key, err = NewKey(); err != nil {
			return err
		}
	}
	if err := files.WriteAtomically(d.Path("cluster.key"), []byte(key+"\n")); err != nil {
		return fmt.Errorf("write the cluster key: %w", err)
	}
	return nil
}

// TestPort returns a value of Base for tests. Test programs that run at the same time usually get different ports.
// [Cluster.Prepare] finds others if they are taken.
func TestPort() int {
	const first, blocks = 20000, 100 // below the ports of outgoing connections
	return first + portRetryDistance*(os.Getpid()%blocks)
}

// NewKey returns a new cluster key.
func NewKey() (string, error) {
	const size = 32
	key := make([]byte, size)
	if _, err := rand.Read(key); err != nil {
		return "", fmt.Errorf("create a cluster key: %w", err)
	}
	return base64.StdEncoding.EncodeToString(key), nil
}

func (d *Cluster) saveDescription() error {
	raw, err := json.MarshalIndent(d, "", "  ")
	if err != nil {
		return fmt.Errorf("write dev.json: %w", err)
	}
	if err := files.WriteAtomically(d.Path("dev.json"), raw); err != nil {
		return fmt.Errorf("write dev.json: %w", err)
	}
	return nil
}

// Load returns the cluster whose data is in a directory. The nodes of the cluster can be running or stopped.
func Load(dir string) (*Cluster, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("check the data directory: %w", err)
	}
	d, err := readDescription(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, newErrorf(NotFound, "%s contains no development cluster; use the --data-dir of `limpet dev`", dir)
	}
	return d, err
}

func readDescription(dir string) (*Cluster, error) {
	file := filepath.Join(dir, "dev.json")
	raw, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	d := &Cluster{}
	if err := json.Unmarshal(raw, d); err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	d.Dir = dir
	return d, nil
}

// findPorts increases Base until all ports are free, for up to 20 attempts. If fixed is true, it returns an error
// instead of changing Base.
func (d *Cluster) findPorts(fixed bool) error {
	if len(d.Hosts) > 0 { // each node has its own network, in which all ports are free
		return nil
	}
	const tries = 20
	for range tries {
		taken := d.takenPort()
		if taken == "" {
			return nil
		}
		if fixed {
			return newErrorf(Conflict, "another process uses %s: stop it, or use another --base-port", taken)
		}
		d.Base += portRetryDistance
	}
	return newErrorf(Conflict, "found no free ports: set --base-port")
}

// takenPort returns the address of a port that another process uses, or "" if all ports are free.
func (d *Cluster) takenPort() string {
	var addrs []string
	for n := range d.Nodes {
		addrs = append(addrs, d.addr(n, 0), d.addr(n, peerPort), d.addr(n, gossipPort), d.addr(n, httpPort))
		if d.Browsers {
			addrs = append(addrs, d.addr(n, browserPort))
		}
	}
	for _, from := range slices.Sorted(maps.Keys(d.balancedPorts())) {
		if d.Balanced {
			addrs = append(addrs, d.addr(0, from))
		}
	}
	for _, addr := range addrs {
		l, err := new(net.ListenConfig).Listen(context.Background(), "tcp", addr)
		if err != nil {
			return addr
		}
		_ = l.Close()
	}
	return ""
}

// readValue returns the text of a file without white space at its ends, or "" if the file can't be read.
func readValue(file string) string {
	value, err := textfile.Value(file)
	if err != nil {
		return ""
	}
	return value
}
