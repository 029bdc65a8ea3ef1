package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// unpackBundle returns the files of a bundle by their names without the directory. It also decompresses the profiles.
func unpackBundle(t *testing.T, file string) map[string][]byte {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	zipped, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	out, in := map[string][]byte{}, tar.NewReader(zipped)
	for {
		head, err := in.Next()
		if errors.Is(err, io.EOF) {
			return out
		} else if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(in)
		if err != nil {
			t.Fatal(err)
		}
		if inner, err := gzip.NewReader(bytes.NewReader(text)); err == nil {
			if text, err = io.ReadAll(inner); err != nil {
				t.Fatal(err)
			}
		}
		_, name, _ := strings.Cut(head.Name, "/")
		out[name] = text
	}
}

func TestDebugBundleContainsNoSecrets(t *testing.T) {
	t.Parallel()
	b := &testNode{T: t, dir: filepath.Join(t.TempDir(), "data"), name: "node-1"}
	grpc, http := testkit.FreeAddr(t), testkit.FreeAddr(t)
	b.args = []string{"--grpc", grpc, "--http", http}
	file, adminToken := filepath.Join(t.TempDir(), "bundle.tar.gz"), filepath.Join(b.dir, "admin.token")
	var token, admin string
	b.run(func() {
		code, out, errs := runCLI(t, "token", "create", "--addr", grpc, "--token-file", adminToken)
		token, admin = strings.TrimSpace(out), readLine(adminToken)
		if code != exitOK {
			t.Fatal(errs)
		}
		if code, out, errs := runCLI(t, "debug", "bundle", "--addr", grpc, "--token-file", adminToken, "--file", file, "--cpu", "1s"); code != exitOK || !strings.Contains(out, "0 could not be collected") {
			t.Fatalf("%d: %s%s, want exit 0 and all files", code, out, errs)
		}
		if code, out, errs := runCLI(t, "check", "--addr", grpc, "--token-file", adminToken, "--disk-warning", "0", "--disk-critical", "0"); code != exitOK || !strings.HasPrefix(out, "LIMPET OK: ") {
			t.Errorf("`limpet check` exits with %d: %s%s, want exit 0 and the status OK", code, out, errs)
		}
		if code, out, errs := runCLI(t, "check", "--addr", grpc, "--node"); code != exitOK || !strings.HasPrefix(out, "LIMPET OK: ") {
			t.Errorf("`limpet check --node` exits with %d: %s%s, want exit 0 and the status OK", code, out, errs)
		}
		if code, out, errs := runCLI(t, "cluster", "upgrade-status", "--addr", grpc, "--token-file", adminToken); code != exitOK || !strings.Contains(out, "next step: none; no upgrade is in progress") {
			t.Errorf("`limpet cluster upgrade-status` exits with %d: %s%s, want exit 0 and no next step", code, out, errs)
		}
	})
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("other users can read the bundle: %v, %v; want mode 0600", info, err)
	}
	raw, err := base64.StdEncoding.DecodeString(testClusterKey)
	if err != nil || len(admin) < 100 || len(token) < 100 {
		t.Fatalf("secrets are %q, %q, %v; want a token in each of both files", admin, token, err)
	}
	files := unpackBundle(t, file)
	for name, want := range map[string]string{
		"version.txt": "limpet " + version(), "status.json": `"node-1"`, "node-1/ready.txt": "] leader", "node-1/metrics.txt": "limpet_ready ",
		"node-1/settings.yaml": `data-dir: "` + b.dir + `" # from --data-dir`, "node-1/log.txt": "listening", "node-1/goroutines.txt": "raft", "node-1/heap.pprof": "", "node-1/cpu.pprof": "",
	} {
		if text, ok := files[name]; !ok || len(text) == 0 || !strings.Contains(string(text), want) {
			t.Errorf("%s does not contain %q: %.2000s", name, want, text)
		}
	}
	if !strings.Contains(string(files["node-1/settings.yaml"]), `cluster-key: "(secret)" # from environment variable LIMPET_CLUSTER_KEY`) {
		t.Errorf("the settings are %s, want the cluster key to be omitted", files["node-1/settings.yaml"])
	}
	for name, text := range files {
		if i := slices.IndexFunc([]string{testClusterKey, string(raw), admin, token}, func(secret string) bool { return bytes.Contains(text, []byte(secret)) }); i >= 0 {
			t.Errorf("%s contains the secret %d", name, i)
		}
	}
}
