package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestATokenIsReadFromAFile(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"LIMPET_TOKEN", "LIMPET_ADDR", "HATCHET_CLIENT_TOKEN", "HATCHET_CLIENT_HOST_PORT"} {
		t.Setenv(name, "")
	}
	for file, text := range map[string]string{"good": "a.b.c\n", "empty": "\n"} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("LIMPET_TOKEN", "of the environment")
	for _, c := range []struct{ name, token, file, want, wrong string }{
		{"a file goes before the environment", "", "good", "a.b.c", ""},
		{"no file", "", "", "of the environment", ""},
		{"a file that is not there", "", "nothing", "", `--token-file is "nothing"`},
		{"an empty file", "", "empty", "", `--token-file is "empty"`},
		{"both", "x", "good", "", "--token and --token-file"},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := (&client{token: c.token, tokenFile: c.file}).requireToken()
			if got != c.want || (err != nil) != (c.wrong != "") || err != nil && !strings.Contains(err.Error(), c.wrong) {
				t.Errorf("got %q, %v", got, err)
			}
		})
	}
}

func TestWarningForTokenInArguments(t *testing.T) {
	code, _, errs := runCLI(t, "run", "list", "--addr", "127.0.0.1:1", "--token", "x")
	if code != exitUnavailable || strings.Count(errs, "--token-file") != 1 {
		t.Errorf("exit %d with %q, want exit code 6 and one warning about --token", code, errs)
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
			if c.want == "" && got != "" || !strings.Contains(got, c.want) {
				t.Errorf("warns %q, want %q", got, c.want)
			}
			if strings.Contains(got, testClusterKey) {
				t.Error("the warning contains the key")
			}
		})
	}
}

// Files and shells add a line break to a token. Commands must remove it, because gRPC rejects a header with a line
// break, and its error is unclear.
func TestTokenCanEndWithLineBreak(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	for _, end := range []string{"\n", "\r\n", " "} {
		t.Setenv("LIMPET_TOKEN", "a.b.c"+end)
		if token, from := new(client).findToken(); token != "a.b.c" || from != "LIMPET_TOKEN" {
			t.Errorf("from the environment: %q from %q, want a.b.c from LIMPET_TOKEN", token, from)
		}
		if token, _ := (&client{token: "d.e.f" + end}).findToken(); token != "d.e.f" {
			t.Errorf("from the flag: %q, want d.e.f", token)
		}
	}
}
