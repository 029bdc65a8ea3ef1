package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A data directory that a node has used before must not weaken any check.
func TestUnsafeSettingsAreRefusedForAUsedDirectory(t *testing.T) {
	for _, c := range []struct {
		name, file string
		want       string
	}{
		{"callers without TLS", "cluster-key: " + testClusterKey, `--grpc is "0.0.0.0:7077"`},
		{"no cluster key", "dev: true\ninsecure: true", `--peer is "0.0.0.0:7078"`},
		{"an advertised address without a port", "insecure: true\ncluster-key: " + testClusterKey + "\nadvertise-grpc: limpet.example", "advertise-grpc"},
		{"no port", "insecure: true\ncluster-key: " + testClusterKey + "\nhttp: '127.0.0.1:'", `http is "127.0.0.1:"`},
		{"a negative time", "insecure: true\ncluster-key: " + testClusterKey + "\nsoft-patience: -1s", "soft-patience"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, "admin.token"), []byte("x\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			s, err := loadSettings(t, nil, "advertise-peer: 10.0.0.1:7078\nadvertise-gossip: 10.0.0.1:7946\ndata-dir: "+dir+"\n"+c.file+"\n", nil)
			if err == nil {
				err = s.check()
			}
			if err == nil {
				_, err = s.clusterConfig()
			}
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got the error %v, want %q", err, c.want)
			}
		})
	}
}

func TestWarningForReadableClusterKey(t *testing.T) {
	dir := t.TempDir()
	file := func(name, text string, mode os.FileMode) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
		return path
	}
	wide, narrow := file("wide", testClusterKey, 0o644), file("narrow", testClusterKey, 0o600)
	for _, c := range []struct {
		name, settings string // settings is the content of the settings file
		mode           os.FileMode
		args           []string
		env            map[string]string
		want           string // "" for no warning
	}{
		{"in the arguments", "", 0, []string{"--cluster-key", testClusterKey}, nil, "--cluster-key"},
		{"in the environment", "", 0, nil, map[string]string{"LIMPET_CLUSTER_KEY": testClusterKey}, ""},
		{"in a file", "", 0, []string{"--cluster-key-file", narrow}, nil, ""},
		{"in a file for all", "", 0, []string{"--cluster-key-file", wide}, nil, "chmod go= " + wide},
		{"in settings", "cluster-key: " + testClusterKey, 0o600, nil, nil, ""},
		{"in settings for all", "cluster-key: " + testClusterKey, 0o644, nil, nil, "limpet.yaml"},
		{"settings for all without it", "name: n", 0o644, []string{"--cluster-key-file", narrow}, nil, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, err := loadSettings(t, c.args, c.settings, c.env)
			if err != nil {
				t.Fatal(err)
			}
			if s.file != "" {
				if err := os.Chmod(s.file, c.mode); err != nil {
					t.Fatal(err)
				}
			}
			got := strings.Join(s.securityWarnings(), "\n")
			if (c.want == "" && got != "") || !strings.Contains(got, c.want) {
				t.Errorf("warns %q, want %q", got, c.want)
			}
			if strings.Contains(got, testClusterKey) {
				t.Error("the warning contains the key")
			}
		})
	}
}

// The token in HATCHET_CLIENT_TOKEN must stay valid if a development cluster is deleted and another one starts.
func TestDevelopmentClustersShareAKey(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("HOME", t.TempDir())
	var keys []string
	for range 2 {
		dir := t.TempDir()
		if err := ShareDevKey(dir); err != nil {
			t.Fatal(err)
		}
		key, err := readDevKey(filepath.Join(dir, devKeyFileName))
		if err != nil {
			t.Fatal(err)
		}
		tenant, signing, err := (&program{devClusterDir: dir}).firstTenantAndKey()
		if err != nil || tenant != key.Tenant || signing.GetId() != key.ID || len(signing.GetPublic()) == 0 {
			t.Errorf("the cluster got tenant %s and key %s, %v; want %s and %s", tenant, signing.GetId(), err, key.Tenant, key.ID)
		}
		keys = append(keys, key.Tenant+" "+key.ID)
	}
	if keys[0] != keys[1] {
		t.Errorf("got different keys: %v", keys)
	}
}
