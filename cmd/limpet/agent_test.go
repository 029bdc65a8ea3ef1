package main

import (
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/grpc"
)

// runAgent runs `limpet agent` with args, and returns its exit code and output. The agent connects to a fake node
// without any gRPC methods, so the program that the agent starts must not call the cluster.
func runAgent(t *testing.T, args ...string) (code int, out, errs string) {
	t.Helper()
	var lc net.ListenConfig
	ln, err := lc.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	node := grpc.NewServer()
	go func() { _ = node.Serve(ln) }()
	defer node.Stop()
	// The program that the agent starts writes to the same files as the agent, so the output can't be a buffer.
	dir := t.TempDir()
	var files [2]*os.File
	for i := range files {
		if files[i], err = os.Create(filepath.Join(dir, strconv.Itoa(i))); err != nil {
			t.Fatal(err)
		}
		defer func() { _ = files[i].Close() }()
	}
	args = append([]string{"agent", "--state=disk", "--addr", ln.Addr().String(), "--no-gossip", "--restart", "never", "--data-dir", t.TempDir()}, args...)
	code = run(t.Context(), args, stdio{strings.NewReader(""), files[0], files[1]})
	var texts [2]string
	for i := range files {
		text, err := os.ReadFile(files[i].Name())
		if err != nil {
			t.Fatal(err)
		}
		texts[i] = string(text)
	}
	return code, texts[0], texts[1]
}

func TestAgentReturnsShellExitCodes(t *testing.T) {
	t.Setenv("LIMPET_TOKEN", "x")
	dir := t.TempDir()
	file := func(name, text string, mode os.FileMode) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), mode); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for _, c := range []struct {
		name    string
		program []string
		code    int
		want    string
	}{
		{"well", []string{"sh", "-c", "exit 0"}, 0, ""},
		{"with a code", []string{"sh", "-c", "exit 7"}, 7, "code 7"},
		{"by a signal", []string{"sh", "-c", "kill -KILL $$"}, 137, "signal killed"},
		{"by a signal that others send to the program alone", []string{"sh", "-c", "kill -TERM $$"}, 143, "signal terminated"},
		{"no such file", []string{filepath.Join(dir, "none")}, 127, "no such file"},
		{"no such program", []string{"limpet-no-such-program"}, 127, "$PATH"},
		{"no such interpreter", []string{file("alien", "#!/no/such/interpreter\n", 0o700)}, 127, "interpreter"},
		{"not executable", []string{file("plain", "#!/bin/sh\n", 0o600)}, 126, "chmod +x"},
		{"a directory", []string{dir}, 126, "is a directory"},
		{"a script without an interpreter", []string{file("bare", "exit 0\n", 0o700)}, 126, "#!/bin/sh"},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, _, errs := runAgent(t, append([]string{"--"}, c.program...)...)
			if code != c.code || !strings.Contains(errs, c.want) {
				t.Errorf("exit %d with %q, want %d with %q", code, errs, c.code, c.want)
			}
		})
	}
}

// All users of a machine can see the arguments of all processes, so the token must not be an argument.
func TestAgentReadsTokenFromFileOrEnvironment(t *testing.T) {
	const token, warning = "secret.of.worker", "--token-file"
	t.Chdir(t.TempDir())
	for _, name := range []string{"LIMPET_TOKEN", "HATCHET_CLIENT_TOKEN"} {
		t.Setenv(name, "")
	}
	if err := os.WriteFile("worker.token", []byte(token+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name   string
		args   []string
		env    string
		warned int
	}{
		{"in a file", []string{"--token-file", "worker.token"}, "", 0},
		{"in the environment", nil, token, 0},
		{"in the arguments", []string{"--token", token}, "", 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Setenv("LIMPET_TOKEN", c.env)
			code, out, errs := runAgent(t, append(c.args, "--", "sh", "-c", `echo "$LIMPET_TOKEN $HATCHET_CLIENT_TOKEN"; ps -o args= -p $$`)...)
			got, arguments, _ := strings.Cut(out, "\n")
			if code != 0 || got != token+" "+token {
				t.Errorf("exit %d, and the program received the tokens %q: %s, want exit 0 and the token in both variables", code, got, errs)
			}
			if !strings.HasPrefix(arguments, "sh -c") || strings.Contains(arguments, token) {
				t.Errorf("the program's arguments are %q, want them without the token", arguments)
			}
			if strings.Count(errs, warning) != c.warned || strings.Contains(errs, token) {
				t.Errorf("printed %s", errs)
			}
		})
	}
}
