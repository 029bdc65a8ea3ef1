package main

import (
	"os"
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
			if got != c.want || (err != nil) != (c.wrong != "") || (err != nil && !strings.Contains(err.Error(), c.wrong)) {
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

// `limpet token create > FILE` usually creates a file that all users of the machine can read. The command must then
// change its mode.
func TestOnlyTheOwnerCanReadSecretsAndExports(t *testing.T) {
	hideClusters(t)
	at := (&fakeNode{text: "x"}).start(t)
	for _, args := range [][]string{{"keygen"}, {"token", "create", "--addr", at, "--token-file", "token"}, {"key", "export", "chat", "--addr", at, "--token-file", "token"}} {
		if err := os.WriteFile("token", []byte("x\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, mode := range []os.FileMode{0o644, 0o640, 0o600} {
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
			if info, err := out.Stat(); err != nil || info.Mode().Perm() != 0o600 {
				t.Errorf("%q into a file with mode %o: got %v, %v", args, mode, info, err)
			}
			if err := out.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
}
