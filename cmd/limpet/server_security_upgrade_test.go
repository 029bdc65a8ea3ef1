package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Release 0.0.1 accepted some settings that are now invalid. After an upgrade, nodes must still start with these
// settings.
func TestUpgradedNodeStartsWithOldSettings(t *testing.T) {
	for _, c := range []struct {
		name, file string
		warning    string
	}{
		{"callers without TLS", "cluster-key: " + testClusterKey, `--grpc is "0.0.0.0:7077"`},
		{"no cluster key", "dev: true\ninsecure: true", `--peer is "0.0.0.0:7078"`},
		{"an advertised address without a port", "insecure: true\ncluster-key: " + testClusterKey + "\nadvertise-grpc: limpet.example", "advertise-grpc"},
		{"no port", "insecure: true\ncluster-key: " + testClusterKey + "\nhttp: '127.0.0.1:'", `http is "127.0.0.1:"`},
		{"a negative time", "insecure: true\ncluster-key: " + testClusterKey + "\nsoft-patience: -1s", "soft-patience"},
	} {
		t.Run(c.name, func(t *testing.T) {
			start := func(dir, more string) (*settings, error) {
				t.Helper()
				s, err := loadSettings(t, nil, "advertise-peer: 10.0.0.1:7078\nadvertise-gossip: 10.0.0.1:7946\ndata-dir: "+dir+"\n"+c.file+more+"\n", nil)
				if err == nil {
					err = s.check()
				}
				if err == nil {
					_, err = s.clusterConfig()
				}
				return s, err
			}
			fresh := t.TempDir()
			if _, err := start(fresh, ""); err == nil || !strings.Contains(err.Error(), c.warning) {
				t.Errorf("a new node: got the error %v, want %q", err, c.warning)
			}

			served := t.TempDir()
			if err := os.WriteFile(filepath.Join(served, "admin.token"), []byte("x\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			s, err := start(served, "")
			if err != nil || !strings.Contains(strings.Join(s.securityWarnings(), "\n"), c.warning) {
				t.Fatalf("a node that served before: got the error %v and the warnings %q, want only the warning %q", err, s.securityWarnings(), c.warning)
			}
			if err := s.writePassedChecks(); err != nil {
				t.Fatal(err)
			}
			if _, err := start(served, ""); err != nil {
				t.Errorf("the same node does not start a second time: %v", err)
			}
		})
	}
}

func TestPassedSettingsChecksStayEnforced(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "admin.token"), []byte("x\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	start := func(args ...string) (*settings, error) {
		t.Helper()
		s, err := loadSettings(t, append(args, "--data-dir", dir, "--cluster-key", testClusterKey), "", nil)
		if err == nil {
			err = s.check()
		}
		return s, err
	}
	for _, c := range []struct {
		name string
		args []string
		good bool
	}{
		{"without TLS as ever", nil, true},
		{"with --insecure", []string{"--insecure"}, true},
		{"without TLS again", nil, true},
		{"with TLS", []string{"--tls-cert", "a.crt", "--tls-key", "a.key"}, true},
		{"without TLS after it had TLS", nil, false},
		{"with --insecure after it had TLS", []string{"--insecure"}, true},
	} {
		s, err := start(c.args...)
		if (err == nil) != c.good {
			t.Fatalf("%s: %v", c.name, err)
		}
		if err == nil {
			if err := s.writePassedChecks(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// `limpet token create > FILE` usually creates a file that all users of the machine can read. The command must then
// print a warning.
func TestWarningForSecretInReadableFile(t *testing.T) {
	hideClusters(t)
	at := (&fakeNode{text: "x"}).start(t)
	for _, args := range [][]string{{"keygen"}, {"token", "create", "--addr", at, "--token-file", "token"}} {
		if err := os.WriteFile("token", []byte("x\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		for mode, want := range map[os.FileMode]bool{0o644: true, 0o640: true, 0o600: false} {
			out, err := os.OpenFile("out", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, mode)
			if err == nil {
				err = out.Chmod(mode)
			}
			if err != nil {
				t.Fatal(err)
			}
			var errs strings.Builder
			if code := run(t.Context(), args, stdio{strings.NewReader(""), out, &errs}); code != exitOK {
				t.Errorf("%q: exit %d: %s", args, code, &errs)
			}
			if got := strings.Contains(errs.String(), "chmod go="); got != want {
				t.Errorf("%q into a file with mode %o: warns %q", args, mode, &errs)
			}
			if err := out.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
}
