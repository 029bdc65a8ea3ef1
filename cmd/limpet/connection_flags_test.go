package main

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
)

// If there is no cluster, the error must say how to start one, and not that a token is missing.
func TestWithoutAClusterCommandsSayHowToStartOne(t *testing.T) {
	hideClusters(t)
	err := new(client).missingTokenError("127.0.0.1:1")
	if !errors.Is(err, errNoCluster) || exitCodeOf(err) != exitUnavailable || !strings.Contains(err.Error(), "`limpet dev`") {
		t.Errorf("without anything: %v", err)
	}
	t.Setenv("LIMPET_ADDR", "127.0.0.1:1")
	if err := new(client).missingTokenError("127.0.0.1:1"); exitCodeOf(err) != exitUsage || !strings.Contains(err.Error(), "--token-file") {
		t.Errorf("with an address: %v, want an error that there is no token", err)
	}
}

// If no other address is set, commands must connect to the nodes whose addresses the token contains, even if these are
// on another machine.
func TestTheAddressInTheTokenIsUsed(t *testing.T) {
	hideClusters(t)
	// The payload of this token is {"grpc_broadcast_address":"ipv4:127.0.0.1:5,127.0.0.1:6"}. Its signature is invalid.
	const token = "eyJhbGciOiJFUzI1NiJ9.eyJncnBjX2Jyb2FkY2FzdF9hZGRyZXNzIjoiaXB2NDoxMjcuMC4wLjE6NSwxMjcuMC4wLjE6NiJ9.eA"
	for _, c := range []struct{ variable, want string }{{"", "127.0.0.1:5 127.0.0.1:6"}, {"127.0.0.1:7", "127.0.0.1:7"}} {
		t.Setenv("LIMPET_ADDR", c.variable)
		if addrs, err := (&client{token: token}).nodeAddrs(); err != nil || strings.Join(addrs, " ") != c.want {
			t.Errorf("with LIMPET_ADDR %q commands connect to %q, %v; want %s", c.variable, addrs, err, c.want)
		}
	}
}

func TestContextSelectsClusterAndToken(t *testing.T) {
	hideClusters(t)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	runSuccessfully(t, "tls", "init", "node-1=127.0.0.1")
	if err := os.WriteFile("prod.token", []byte("p\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	runSuccessfully(t, "context", "add", "prod", "--addr", "127.0.0.1:1,127.0.0.1:2", "--token-file", "prod.token", "--tls-ca", "tls/ca.crt")
	runSuccessfully(t, "context", "add", "test", "--addr", "127.0.0.1:3", "--token", "t")
	runSuccessfully(t, "context", "add", "both", "--addr", "127.0.0.1:3", "--token", "t", "--tls-ca", "tls/ca.crt")
	if err := os.Mkdir(devcluster.DefaultDir, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"token": "d", "addr": "127.0.0.1:4"} {
		if err := os.WriteFile(filepath.Join(devcluster.DefaultDir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	asks := func(when string, c *client, addrs, token string, tls bool) {
		t.Helper()
		got, err := c.nodeAddrs()
		if err != nil || strings.Join(got, " ") != addrs {
			t.Errorf("%s, commands connect to %q, %v; want %s", when, got, err, addrs)
		}
		if got, from := c.findToken(); got != token {
			t.Errorf("%s, the token is %q from %s; want %q", when, got, from, token)
		}
		if config, err := c.tlsConfig(); err != nil || (config != nil) != tls {
			t.Errorf("%s, TLS is %t, %v", when, config != nil, err)
		}
	}
	const prod = "127.0.0.1:1 127.0.0.1:2"
	asks("without a context", &client{}, "127.0.0.1:4", "d", false)
	asks("with --context", &client{context: "prod"}, prod, "p", true)
	asks("with a token that is in the context itself", &client{context: "both"}, "127.0.0.1:3", "t", true)
	runSuccessfully(t, "context", "use", "prod")
	asks("with one in use", &client{}, prod, "p", true)
	asks("with another address", &client{addr: "127.0.0.1:9"}, "127.0.0.1:9", "p", true)
	asks("with another context", &client{context: "test"}, "127.0.0.1:3", "t", false)
	t.Setenv("LIMPET_TOKEN", "e")
	asks("with a variable", &client{}, localNode, "e", false)
	t.Setenv("LIMPET_TOKEN", "")
	if code, out, _ := runCLI(t, "context", "list", "-o", "json"); code != exitOK || !strings.Contains(out, `"used": true`) || strings.Contains(out, `"t"`) {
		t.Errorf("got the list %s, want the selected context without its token", out)
	}
	for _, args := range [][]string{{"context", "use", "nothing"}, {"context", "remove", "nothing"}, {"run", "list", "--context", "nothing"}} {
		if code, _, errs := runCLI(t, args...); code != exitNotFound || !strings.Contains(errs, `"nothing"`) {
			t.Errorf("%q: exit %d with %s, want exit code 3 and an error about an unknown context", args, code, errs)
		}
	}
	runSuccessfully(t, "context", "remove", "prod")
	asks("after it is forgotten", &client{}, "127.0.0.1:4", "d", false)
}

// A token in a flag or variable overrides the selected context, so the command may use another cluster than the user
// expects. An error must mention that.
func TestIgnoredContextIsReported(t *testing.T) {
	hideClusters(t)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	runSuccessfully(t, "context", "add", "prod", "--addr", "127.0.0.1:1", "--token", "p")
	for _, used := range []bool{false, true} {
		if used {
			runSuccessfully(t, "context", "use", "prod")
		}
		for _, c := range []struct {
			client   client
			variable string
			by       string
		}{
			{client{}, "", ""},
			{client{token: "x"}, "", "--token"},
			{client{tokenFile: "x"}, "", "--token-file"},
			{client{typedToken: "x"}, "", "typed"},
			{client{}, "LIMPET_TOKEN", "LIMPET_TOKEN"},
			{client{}, "LIMPET_ADDR", "LIMPET_ADDR"},
			{client{token: "x", addr: "127.0.0.1:2"}, "", ""}, // --addr shows that the user does not want the context
			{client{token: "x", context: "prod"}, "", ""},
		} {
			if c.variable != "" {
				t.Setenv(c.variable, "127.0.0.1:2")
			}
			got := c.client.overrideHint()
			if (got != "") != (used && c.by != "") || (got != "" && (!strings.Contains(got, " prod ") || !strings.Contains(got, c.by+";"))) {
				t.Errorf("used %t, with %+v and %q: %q, want a hint only if %q overrides the context", used, c.client, c.variable, got, c.by)
			}
			if c.variable != "" {
				t.Setenv(c.variable, "")
			}
		}
	}
	t.Setenv("LIMPET_ADDR", "127.0.0.1:1")
	if code, _, errs := runCLI(t, "run", "list", "--token", "x"); code != exitUnavailable || !strings.Contains(errs, "context prod") {
		t.Errorf("exit %d with %s, want exit code 6 and a note that the context is ignored", code, errs)
	}
}

// Without a terminal, commands that delete data can't ask for confirmation, so they need --yes.
func TestDestructiveCommandsNeedYesWithoutTerminal(t *testing.T) {
	hideClusters(t)
	at := (&fakeNode{text: "x"}).start(t)
	for _, line := range []string{"workflow delete w", "tenant delete t", "token revoke t", "token retire-keys"} {
		args := append(strings.Fields(line), "--addr", at, "--token", "x")
		if code, out, errs := runCLI(t, args...); code != exitUsage || out != "" || !strings.Contains(errs, "--yes") {
			t.Errorf("%s: exit %d with %q and %q, want exit code 2 and the advice to add --yes", line, code, out, errs)
		}
		runSuccessfully(t, append(args, "--yes")...)
	}
}

// The addresses in a context or token belong to the whole cluster. If `cluster leave` used them, an arbitrary node
// would leave.
func TestLeaveNeedsAddressOfNode(t *testing.T) {
	hideClusters(t)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	first := (&fakeNode{text: "first"}).start(t)
	second := (&fakeNode{text: "second"}).start(t)
	leaves := func(want string, more ...string) {
		t.Helper()
		if out := runSuccessfully(t, append([]string{"cluster", "leave", "--yes", "--token", "x"}, more...)...); !strings.HasPrefix(out, want+" has left") {
			t.Errorf("%q: printed %q, want that %s has left", more, out, want)
		}
	}
	leaves("second", "--addr", second)
	if code, out, _ := runCLI(t, "cluster", "leave", "--yes", "--token", "x", "--addr", second+","+first); code != exitUsage {
		t.Errorf("with two addresses: exit %d with %q, want exit code 2", code, out)
	}
	t.Setenv("HATCHET_CLIENT_HOST_PORT", first) // it can be one address for all nodes
	if code, out, _ := runCLI(t, "cluster", "leave", "--yes", "--token", "x"); code != exitUsage {
		t.Errorf("with the address of the SDKs: exit %d with %q, want exit code 2", code, out)
	}
	t.Setenv("LIMPET_ADDR", second)
	leaves("second")
	t.Setenv("LIMPET_ADDR", "")
	t.Setenv("HATCHET_CLIENT_HOST_PORT", "")

	runSuccessfully(t, "context", "add", "here", "--addr", first, "--token", "x")
	runSuccessfully(t, "context", "use", "here")
	for _, more := range [][]string{nil, {"--token", "x"}, {"--context", "here"}} {
		if code, out, errs := runCLI(t, append([]string{"cluster", "leave", "--yes"}, more...)...); code != exitUsage || out != "" || !strings.Contains(errs, "--addr") {
			t.Errorf("with a context and %q: exit %d with %q and %q, want exit code 2 and an error that --addr is missing", more, code, out, errs)
		}
	}
	t.Setenv("LIMPET_ADDR", second)
	leaves("second")
	if code, _, _ := runCLI(t, "cluster", "leave", "--yes", "--context", "here"); code != exitUsage {
		t.Errorf("with --context, the command used the address in LIMPET_ADDR: exit %d, want exit code 2", code)
	}
}

// The addresses in a token are for SDKs, and may be unreachable from the node itself. The command must then try the
// node on this machine.
func TestLocalNodeIsFallbackForTokenAddresses(t *testing.T) {
	hideClusters(t)
	// The payload of this token is {"grpc_broadcast_address":"ipv4:127.0.0.1:5,127.0.0.1:6"}. No node listens there.
	t.Setenv("LIMPET_TOKEN", "eyJhbGciOiJFUzI1NiJ9.eyJncnBjX2Jyb2FkY2FzdF9hZGRyZXNzIjoiaXB2NDoxMjcuMC4wLjE6NSwxMjcuMC4wLjE6NiJ9.eA")
	var out strings.Builder
	root, c := newCommandTree(stdio{strings.NewReader(""), &out, io.Discard})
	c.localAddr = (&fakeNode{text: "x"}).start(t)
	root.SetArgs([]string{"cluster", "transfer-leader"})
	if err := root.ExecuteContext(t.Context()); err != nil || !strings.Contains(out.String(), "transferred leadership") {
		t.Errorf("%v: %s, want a message that leadership was transferred", err, &out)
	}
}

func TestTheFirstScreenFitsASmallTerminal(t *testing.T) {
	for _, args := range [][]string{{"--help"}, {"help"}, {}} {
		out := runSuccessfully(t, args...)
		if n := strings.Count(out, "\n"); n > 24 || !strings.Contains(out, "explain filter key pin plan") {
			t.Errorf("%q prints %d lines:\n%s, want at most 24, with all commands", args, n, out)
		}
	}
	if out := runSuccessfully(t, "help", "connection"); !strings.Contains(out, "--tls-ca") || !strings.Contains(out, "HATCHET_CLIENT_HOST_PORT") {
		t.Errorf("the help topic is\n%s, want the TLS flags and the variables of the SDKs", out)
	}
	if out := runSuccessfully(t, "run", "list", "--help"); !strings.Contains(out, "--status") || strings.Contains(out, "--tls-ca") {
		t.Errorf("the help of a command is\n%s, want its own flags without the flags for the connection", out)
	}
}

func TestShellCompletionUsesCluster(t *testing.T) {
	hideClusters(t)
	at := (&fakeNode{text: "gpu-1"}).start(t)
	for _, c := range []struct{ line, want string }{
		{"run get gp", "gpu-1\tgpu-1 gpu-1"},
		{"worker drain ", "gpu-1\tgpu-1 gpu-1"},
		{"pin move r --to g", "gpu-1\t"},
		{"run list --status c", "completed\ncancelled"},
		{"run list -o y", "yaml"},
		{"workflow set ", "gpu-1\t"},
	} {
		args := append([]string{"__complete"}, strings.Split(c.line, " ")...)
		t.Setenv("LIMPET_ADDR", at)
		t.Setenv("LIMPET_TOKEN", "x")
		if code, out, _ := runCLI(t, args...); code != exitOK || !strings.HasPrefix(out, c.want) {
			t.Errorf("%q completes to %q, want %q", c.line, out, c.want)
		}
		t.Setenv("LIMPET_ADDR", "127.0.0.1:1")
		if code, out, errs := runCLI(t, args...); code != exitOK || strings.Contains(out+errs, "refused") || strings.Contains(out, "gpu-1") {
			t.Errorf("without a cluster %q gives exit %d, %q and %q", c.line, code, out, errs)
		}
	}
	for _, shell := range []string{"bash", "zsh", "fish"} {
		if out := runSuccessfully(t, "completion", shell); !strings.Contains(out, "__complete") {
			t.Errorf("the script for %s is %.200s, want a call of __complete", shell, out)
		}
	}
}

// The token and the address must come from the same source. Otherwise, they could belong to two clusters.
func TestTokenAndAddressHaveSameSource(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir(devcluster.DefaultDir, 0o700); err != nil {
		t.Fatal(err)
	}
	for file, text := range map[string]string{"addr": "127.0.0.1:2", "token": "dev"} {
		if err := os.WriteFile(filepath.Join(devcluster.DefaultDir, file), []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"LIMPET_TOKEN", "LIMPET_ADDR", "HATCHET_CLIENT_TOKEN", "HATCHET_CLIENT_HOST_PORT"} {
		t.Setenv(name, "")
	}
	for _, c := range []struct{ prefix, addr, token string }{
		{"", "127.0.0.1:2", "dev"}, {"HATCHET_CLIENT_", "127.0.0.1:3", "sdk"}, {"LIMPET_", "127.0.0.1:4", "own"},
	} {
		switch c.prefix {
		case "HATCHET_CLIENT_":
			t.Setenv("HATCHET_CLIENT_HOST_PORT", c.addr)
			t.Setenv("HATCHET_CLIENT_TOKEN", c.token)
		case "LIMPET_":
			t.Setenv("LIMPET_ADDR", c.addr)
			t.Setenv("LIMPET_TOKEN", c.token)
		}
		addrs, err := (&client{}).nodeAddrs()
		if err != nil || strings.Join(addrs, " ") != c.addr {
			t.Errorf("%q: address %q, %v", c.prefix, addrs, err)
		}
		if token, from := (&client{}).findToken(); token != c.token {
			t.Errorf("%q: token %q from %s", c.prefix, token, from)
		}
	}
}

// Any user who can write to the current directory can create a file with an address there. A token that comes from
// somewhere else must not be sent to this address.
func TestLocalFileDoesNotRedirectToken(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir(devcluster.DefaultDir, 0o700); err != nil {
		t.Fatal(err)
	}
	for file, text := range map[string]string{filepath.Join(devcluster.DefaultDir, "addr"): "127.0.0.1:2", "admin.token": "secret"} {
		if err := os.WriteFile(file, []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"LIMPET_TOKEN", "LIMPET_ADDR", "HATCHET_CLIENT_TOKEN", "HATCHET_CLIENT_HOST_PORT"} {
		t.Setenv(name, "")
	}
	for _, c := range []struct {
		variable string
		client   client
	}{{"", client{token: "secret"}}, {"", client{tokenFile: "admin.token"}}, {"HATCHET_CLIENT_TOKEN", client{}}, {"LIMPET_TOKEN", client{}}} {
		if c.variable != "" {
			t.Setenv(c.variable, "secret")
		}
		if addrs, err := c.client.nodeAddrs(); err != nil || strings.Join(addrs, " ") != "127.0.0.1:7077" {
			t.Errorf("%+v, variable %q: the token would go to %q, %v; want the local node", c.client, c.variable, addrs, err)
		}
	}
}

func TestAddressFormats(t *testing.T) {
	for in, want := range map[string]string{
		"127.0.0.1:1": "127.0.0.1:1", "a:1,b:2": "a:1 b:2", "ipv4:127.0.0.1:1,127.0.0.1:2": "127.0.0.1:1 127.0.0.1:2",
	} {
		got, err := (&client{addr: in}).nodeAddrs()
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("--addr %q: got %q, %v; want %q", in, got, err, want)
		}
	}
}

// A command must print a warning before it sends a token to another machine without encryption.
func TestWarningForUnencryptedToken(t *testing.T) {
	hideClusters(t)
	for _, c := range []struct {
		name, addr, tls string
		want            int
	}{
		{"another machine", "192.0.2.1:7077", "", 1},
		{"one of several", "127.0.0.1:7077,192.0.2.1:7077", "", 1},
		{"this machine", "127.0.0.1:7077,localhost:7078", "", 0},
		{"another machine, and it is wanted", "192.0.2.1:7077", "false", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			var said strings.Builder
			x := &client{io: stdio{err: &said}, addr: c.addr, tls: tlsfiles.Settings{TLS: c.tls}}
			for range 2 {
				if _, err := x.tlsConfig(); err != nil {
					t.Fatal(err)
				}
			}
			if got := strings.Count(said.String(), "without encryption"); got != c.want {
				t.Errorf("warned %d times, want %d: %q", got, c.want, said.String())
			}
		})
	}
}
