package main

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/flagvalue"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestExpectedValue(t *testing.T) {
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.SetOutput(io.Discard)
	f.Int32("n", 0, "")
	f.Duration("wait", 0, "")
	f.Bool("yes", false, "")
	for _, c := range []struct{ arg, want string }{
		{"--n=x", "must be a whole number"},
		{"--n=99999999999", "must be a whole number from -2147483648 to 2147483647"},
		{"--wait=soon", "must be a duration, for example 500ms, 30s, 10m or 1h"},
		{"--yes=perhaps", "must be true or false"},
	} {
		e, ok := errors.AsType[*pflag.InvalidValueError](f.Parse([]string{c.arg}))
		if !ok || flagvalue.Expected(e) != c.want {
			t.Errorf("%s: %v, want %q", c.arg, e, c.want)
		}
	}
}

// newRoot returns the root command with all its subcommands.
func newRoot(io stdio) *cobra.Command {
	root, _ := newCommandTree(io)
	return root
}

func TestExitCodesAndErrors(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	t.Chdir(t.TempDir()) // without a development cluster in the current directory
	for _, name := range []string{"LIMPET_TOKEN", "LIMPET_ADDR", "HATCHET_CLIENT_TOKEN", "HATCHET_CLIENT_HOST_PORT"} {
		t.Setenv(name, "")
	}
	for _, c := range []struct {
		name string
		args []string
		code int
		want string
	}{
		{"nearly a flag", []string{"run", "list", "--staus", "failed"}, exitUsage, "--status"},
		{"neither a time nor a duration", []string{"schedule", "create", "x", "--at", "tomorrow"}, exitUsage, `--at "tomorrow"`},
		{"unknown flag", []string{"run", "list", "--nope"}, exitUsage, "--nope"},
		{"no token", []string{"run", "list", "--addr", "127.0.0.1:1"}, exitUsage, "--token"},
		{"bad address", []string{"run", "list", "--addr", "here", "--token", "x"}, exitUsage, `--addr is "here"`},
		{"a URL", []string{"run", "list", "--addr", "http://127.0.0.1:7077", "--token", "x"}, exitUsage, `--addr is "http://127.0.0.1:7077"`},
		{"a URL without a port", []string{"run", "list", "--addr", "http://here", "--token", "x"}, exitUsage, `--addr is "http://here"`},
		{"no length of a list of acts", []string{"audit", "--limit", "0"}, exitUsage, `--limit "0"`},
		{"no port", []string{"run", "list", "--addr", "here:", "--token", "x"}, exitUsage, `--addr is "here:"`},
		{"nobody there", []string{"run", "list", "--addr", "127.0.0.1:1", "--token", "x"}, exitUnavailable, "127.0.0.1:1"},
		{"no length of a list", []string{"run", "list", "--limit", "-1"}, exitUsage, `--limit "-1"`},
		{"no length of a list of pins", []string{"pin", "list", "--limit", "0"}, exitUsage, `--limit "0"`},
		{"a token of the past", []string{"token", "create", "--ttl", "-5h"}, exitUsage, "--ttl is -5h0m0s"},
		{"a token of no time", []string{"token", "create", "--ttl", "0s"}, exitUsage, "--ttl is 0s"},
		{"no such policy", []string{"run", "trigger", "w", "--on-lost", "foo"}, exitUsage, `--on-lost is "foo"`},
		{"no program for the lab", []string{"lab", "run", "--random", "--bin", "./nosuch"}, exitUsage, "nosuch"},
		{"no state for the agent", []string{"agent", "--", "true"}, exitUsage, "`limpet agent --state memory -- CMD`"},
		{"no program for the agent", []string{"agent", "--state=disk", "--token", "x", "--data-dir", "kept", "--", "./nosuch"}, 127, `CMD is "./nosuch"`},
		{"bad output", []string{"run", "list", "--token", "x", "-o", "xml"}, exitUsage, `--output is "xml"`},
		{"bad nodes", []string{"dev", "--nodes", "4"}, exitUsage, "--nodes is 4"},
		{"no cluster to start a node of", []string{"dev", "start-node", "1", "--data-dir", "nothing"}, exitNotFound, "--data-dir"},
		{"no argument", []string{"run", "get"}, exitUsage, "RUN"},
		{"a second argument missing", []string{"workflow", "set", "w"}, exitUsage, "on_lost=VALUE|cancelled=VALUE|cleanup=WORKFLOW"},
		{"no number", []string{"dev", "--base-port", "x"}, exitUsage, `--base-port is "x"`},
		{"a number too large", []string{"run", "list", "--limit", "3000000000"}, exitUsage, `--limit is "3000000000"`},
		{"a number far too small", []string{"dev", "--base-port", "-99999999999999999999"}, exitUsage, "--base-port"},
		{"one too many of one", []string{"pin", "move", "r", "x", "--to", "w"}, exitUsage, `"x"`},
		{"too many for a command with others below", []string{"audit", "x"}, exitUsage, `"x"`},
		{"no such port", []string{"dev", "--base-port", "99999"}, exitUsage, "--base-port is 99999"},
		{"no length of time", []string{"worker", "drain", "w", "--deadline", "5"}, exitUsage, `--deadline is "5"`},
		{"a list as of other groups", []string{"audit", "list", "--token", "x", "-o", "xml"}, exitUsage, `--output is "xml"`},
		{"an argument too many", []string{"run", "list", "x"}, exitUsage, `"x"`},
		{"unknown command", []string{"frob"}, exitUsage, `"frob"`},
		{"unknown command of a group", []string{"run", "frob"}, exitUsage, `"frob"`},
		{"nearly a command", []string{"worker", "lst"}, exitUsage, "list"},
		{"unknown command below a command", []string{"dev", "frob"}, exitUsage, "start-node"},
		{"unknown command of the bench", []string{"bench", "frob"}, exitUsage, "backlog"},
		{"an odd number of nodes only", []string{"server", "--bootstrap-expect", "2"}, exitUsage, "--bootstrap-expect is 2"},
		{"a port that is none", []string{"config", "validate", "--grpc", "127.0.0.1:99999"}, exitUsage, `--grpc is "127.0.0.1:99999"`},
		{"a port that is left out", []string{"config", "validate", "--http", "127.0.0.1:"}, exitUsage, `--http is "127.0.0.1:"`},
		{"a port for two things", []string{"config", "validate", "--grpc", "127.0.0.1:7078"}, exitUsage, `--peer is "0.0.0.0:7078"`},
		{"a port beside another address", []string{"config", "validate", "--grpc", "127.0.0.1:7000", "--peer", "[::1]:7000", "--gossip", "127.0.0.1:7000"}, exitUsage, `--gossip is "127.0.0.1:7000"`},
		{"a port of all addresses", []string{"config", "validate", "--grpc", ":7000", "--http", "[::1]:7000"}, exitUsage, `--http is "[::1]:7000"`},
		{"a port in each family", []string{"config", "validate", "--insecure", "--dev", "--peer", "127.0.0.1:1", "--gossip", "127.0.0.1:2", "--grpc", "0.0.0.0:7000", "--http", "[::1]:7000"}, 0, ""},
		{"an advertised address without a port", []string{"config", "validate", "--advertise-peer", "here"}, exitUsage, `--advertise-peer is "here"`},
		{"a patience that is none", []string{"config", "validate", "--soft-patience", "-5s"}, exitUsage, `--soft-patience is -5s`},
		{"no time to deliver", []string{"config", "validate", "--delivery-timeout", "-1ns"}, exitUsage, `--delivery-timeout is -1ns`},
		{"nobody to join", []string{"server", "--insecure", "--bootstrap-expect", "3", "--cluster-key", testClusterKey}, exitUsage, `--join is ""`},
		{"more grace than life", []string{"server", "--insecure", "--cluster-key", testClusterKey, "--lease-grace", "60s"}, exitUsage, `--lease-grace is "1m0s"`},
		{"log level", []string{"server", "--log-level", "loud"}, exitUsage, `--log-level is "loud"`},
		{"a bad name validated", []string{"config", "validate", "--insecure", "--cluster-key", testClusterKey, "--name", "A/B"}, exitUsage, `--name is "A/B"`},
		{"error as JSON", []string{"run", "list", "-o", "json", "--addr", "here", "--token", "x"}, exitUsage, `"code": 2`},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, _, errs := runCLI(t, c.args...)
			if code != exitOK {
				checkWording(c.name, errs)
			}
			if code != c.code || !strings.Contains(errs, c.want) {
				t.Errorf("exit %d with %q, want %d with %q", code, errs, c.code, c.want)
			}
		})
	}
}

func TestErrorsNameFlagsInsteadOfFields(t *testing.T) {
	root := newRoot(stdio{strings.NewReader(""), &bytes.Buffer{}, &bytes.Buffer{}})
	for _, c := range []struct{ command, text, want string }{
		{"run list", `status "bogus": must be one of queued`, `--status "bogus": must be one of queued`},
		{"token create", `grpc_address "x": must be`, `--address "x": must be`},
		{"run get", `id "x": no such run`, `RUN "x": no such run`},
		{"run trigger", `desired_worker_id "x": no such worker`, `--worker "x": no such worker`},
		{"run trigger", `worker "x": no such worker`, `--worker "x": no such worker`},
		{"run trigger", `metadata.limpet.on_lost "x": must be`, `--on-lost "x": must be`},
		{"run trigger", `priority "9": must be`, `--priority "9": must be`},
		{"pin move", `worker_id "x": it is paused`, `--to "x": it is paused`},
		{"worker pause", `worker "x": no such worker`, `WORKER "x": no such worker`},
		{"cluster remove", `name "x": no node`, `NODE "x": no node`},
		{"workflow set", `workflow "x": no such`, `WORKFLOW "x": no such`},
		{"run get", `no field here`, `no field here`},
	} {
		cmd, _, err := root.Find(strings.Fields(c.command))
		if err != nil {
			t.Fatal(err)
		}
		field, _, named := strings.Cut(c.text, " \"")
		if !named {
			field = ""
		}
		if got := replaceFieldName(cmd, c.text, field); got != c.want {
			t.Errorf("%s: %q, want %q", c.command, got, c.want)
		}
	}
}
