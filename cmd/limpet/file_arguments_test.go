package main

import (
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/cluster/backup/bucket"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/server"
	"github.com/limpet-dev/limpet/internal/dev/devenv"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// userFile describes a kind of file that users write.
type userFile struct {
	name, text string
	// read reads the file as the program does, and returns the content as the program uses it.
	read func(t *testing.T, file string) (string, error)
	// requiresUTF8 is true if the file is read by a library that refuses UTF-16 and CR line ends.
	requiresUTF8 bool
	// refusesEmpty is true if an empty file causes an error or a warning.
	refusesEmpty bool
}

// pemFiles writes a certificate, its key and its authority into a directory, and returns their text.
func pemFiles(t *testing.T) (dir string, cert, ca tlsfiles.Files) {
	t.Helper()
	dir = t.TempDir()
	authority, ca, err := tlsfiles.NewAuthority("test", time.Now().Add(-time.Hour), time.Now().Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	if cert, err = authority.Issue("node", []string{"127.0.0.1"}, time.Now().Add(-time.Hour), time.Now().Add(time.Hour)); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(cert.Write(filepath.Join(dir, "node")), ca.Write(filepath.Join(dir, "ca"))); err != nil {
		t.Fatal(err)
	}
	return dir, cert, ca
}

func userFiles(t *testing.T) []userFile {
	t.Helper()
	dir, cert, ca := pemFiles(t)
	crt, key := filepath.Join(dir, "node.crt"), filepath.Join(dir, "node.key")
	serves := func(change func(*server.Settings, string)) func(*testing.T, string) (string, error) {
		return func(_ *testing.T, file string) (string, error) {
			s := &server.Settings{TLSCert: crt, TLSKey: key}
			change(s, file)
			_, err := s.LoadCertificate(hclog.NewNullLogger())
			return "", err
		}
	}
	connects := func(change func(*tlsfiles.Settings, string)) func(*testing.T, string) (string, error) {
		return func(_ *testing.T, file string) (string, error) {
			s := tlsfiles.Settings{TLS: "true"}
			change(&s, file)
			_, err := s.Config()
			return "", err
		}
	}
	const object = "{\n  \"order\": 7,\n  \"name\": \"Jürg 鍵\"\n}"
	return []userFile{
		{name: "settings", text: "name: n\njoin:\n  - a:1\n  - b:2", read: func(_ *testing.T, file string) (string, error) {
			s, f := server.DefaultSettings(), pflag.NewFlagSet("", pflag.ContinueOnError)
			s.Bind(f)
			err := s.Load(f, file, func(string) (string, bool) { return "", false })
			if len(s.Warnings) > 0 {
				err = errors.New(strings.Join(s.Warnings, "\n"))
			}
			return s.Name + fmt.Sprint(s.Join), err
		}, refusesEmpty: true},
		{name: "cluster key", text: "# of node-1\n" + testClusterKey + "\nZmVkY2JhOTg3NjU0MzIxMA==", read: func(_ *testing.T, file string) (string, error) {
			primary, others, err := (&server.Settings{ClusterKeyFile: file}).ClusterKeys()
			return fmt.Sprintf("%s %s", primary, others), err
		}, refusesEmpty: true},
		{name: "OIDC secret", text: "geheim 鍵", read: func(_ *testing.T, file string) (string, error) {
			c, err := (&server.Settings{OIDCIssuer: "https://a", OIDCClientID: "c", ServerURL: "https://b", OIDCRoles: []string{"*=read"}, OIDCSecretFile: file}).OIDCConfig()
			if err != nil {
				return "", err
			}
			return c.Secret, nil
		}, refusesEmpty: true},
		{name: "token", text: sampleToken, read: func(_ *testing.T, file string) (string, error) { return (&client{tokenFile: file}).requireToken() }, refusesEmpty: true},
		{name: "token of a context", text: sampleToken, read: func(t *testing.T, file string) (string, error) {
			t.Helper()
			t.Setenv("XDG_CONFIG_HOME", t.TempDir())
			b, err := openContextStore()
			if err != nil {
				return "", err
			}
			b.Put(clusterContext{Name: "c", TokenFile: file})
			return (&client{context: "c", contextStore: b}).requireToken()
		}, refusesEmpty: true},
		{name: "contexts", text: "used: prod\ncontexts:\n  - name: prod\n    addr: 10.0.0.1:7077", read: func(t *testing.T, file string) (string, error) {
			t.Helper()
			home := t.TempDir()
			t.Setenv("XDG_CONFIG_HOME", home)
			raw, err := os.ReadFile(file)
			if err := errors.Join(err, os.Mkdir(filepath.Join(home, "limpet"), 0o700), os.WriteFile(filepath.Join(home, "limpet", "contexts.yaml"), raw, 0o600)); err != nil {
				t.Fatal(err)
			}
			b, err := openContextStore()
			if err != nil {
				return "", err
			}
			return fmt.Sprint(b.Selected, b.Contexts), nil
		}},
		{name: "variables of a development cluster", text: "A='b c'\nB=d", read: func(_ *testing.T, file string) (string, error) { return fmt.Sprint(devenv.Read(file)), nil }},
		{name: "secret of a webhook", text: "geheim", read: func(_ *testing.T, file string) (string, error) { return readSecret(nil, file) }, refusesEmpty: true},
		{name: "secret of a webhook on standard input", text: "geheim", read: func(t *testing.T, file string) (string, error) {
			t.Helper()
			return readSecret(openFile(t, file), "-")
		}, refusesEmpty: true},
		{name: "input of a run", text: object, read: func(_ *testing.T, file string) (string, error) { return inputFlagValue(nil, "@"+file) }, refusesEmpty: true},
		{name: "input of a run on standard input", text: object, read: func(t *testing.T, file string) (string, error) {
			t.Helper()
			return inputFlagValue(openFile(t, file), "-")
		}, refusesEmpty: true},
		{name: "tls-cert of a node", text: string(cert.Cert), read: serves(func(s *server.Settings, file string) { s.TLSCert = file }), refusesEmpty: true},
		{name: "tls-key of a node", text: string(cert.Key), read: serves(func(s *server.Settings, file string) { s.TLSKey = file }), refusesEmpty: true},
		{name: "tls-client-ca of a node", text: string(ca.Cert), read: serves(func(s *server.Settings, file string) { s.TLSClientCA = file }), refusesEmpty: true},
		{name: "tls-ca of a client", text: string(ca.Cert), read: connects(func(s *tlsfiles.Settings, file string) { s.CA = file }), refusesEmpty: true},
		{name: "tls-cert of a client", text: string(cert.Cert), read: connects(func(s *tlsfiles.Settings, file string) { s.Cert, s.Key = file, key }), refusesEmpty: true},
		{name: "tls-key of a client", text: string(cert.Key), read: connects(func(s *tlsfiles.Settings, file string) { s.Cert, s.Key = crt, file }), refusesEmpty: true},
		{name: "authority of limpet tls cert", text: string(ca.Key), read: func(t *testing.T, file string) (string, error) {
			t.Helper()
			raw, err := os.ReadFile(file)
			dir := t.TempDir()
			if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "ca.key"), raw, 0o600), os.WriteFile(filepath.Join(dir, "ca.crt"), ca.Cert, 0o600)); err != nil {
				t.Fatal(err)
			}
			_, err = (&certificateMaker{dir: dir}).authority()
			return "", err
		}, refusesEmpty: true},
		{name: "credentials of a bucket", text: "[default]\naws_access_key_id = a\naws_secret_access_key = b", requiresUTF8: true, read: func(t *testing.T, file string) (string, error) {
			t.Helper()
			_, err := bucket.Open(bucket.Config{Location: "s3://b", CredentialsFile: file, Getenv: func(string) string { return "" }})
			return "", err
		}, refusesEmpty: true},
		{name: "authority of a bucket", text: string(ca.Cert), read: func(t *testing.T, file string) (string, error) {
			t.Helper()
			_, err := bucket.Open(bucket.Config{Location: "s3://b", Getenv: func(name string) string { return map[string]string{"AWS_CA_BUNDLE": file}[name] }})
			return "", err
		}, refusesEmpty: true},
	}
}

func openFile(t *testing.T, file string) *os.File {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	return f
}

// inputFlagValue passes a value to the flag --input of `limpet run trigger`, and returns the text that the command uses. The
// value can be @FILE, or "-" for standard input.
func inputFlagValue(stdin *os.File, value string) (string, error) {
	root := newRoot(stdio{in: stdin})
	cmd, _, err := root.Find([]string{"run", "trigger"})
	if err == nil {
		err = cmd.ParseFlags([]string{"--input", value})
	}
	if err == nil {
		err = root.PersistentPreRunE(cmd, nil)
	}
	return cmd.Flags().Lookup("input").Value.String(), err
}

// Files that were saved on Windows must have the same meaning as others, or the error must say to save them as UTF-8.
// The error for an empty file must say that it is empty.
func TestUserFilesInAllEncodings(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	hideClusters(t)
	for _, x := range userFiles(t) {
		t.Run(x.name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "file")
			read := func(raw []byte) (string, error) {
				t.Helper()
				if err := os.WriteFile(file, raw, 0o600); err != nil {
					t.Fatal(err)
				}
				return x.read(t, file)
			}
			want, err := read([]byte(x.text))
			if err != nil {
				t.Fatal(err)
			}
			for form, raw := range testkit.TextForms(x.text) {
				got, err := read(raw)
				isRight := err == nil && got == want
				if mustBeRefused := x.requiresUTF8 && (form == "CR" || strings.HasPrefix(form, "UTF-16")); mustBeRefused {
					isRight = err != nil && strings.Contains(err.Error(), "UTF-8")
				}
				if !isRight {
					t.Errorf("%s: %q, %v; want %q", form, got, err, want)
				}
			}
			for _, raw := range []string{"", "\r\n", "\ufeff"} {
				got, err := read([]byte(raw))
				if (err != nil) != x.refusesEmpty {
					t.Errorf("an empty file: %q, %v; want an error: %t", got, err, x.refusesEmpty)
				} else if err != nil {
					checkWording(x.name, err.Error())
				}
			}
		})
	}
}

// A shell that reads a file with CRLF line ends adds a carriage return to each variable. The program must ignore it.
func TestVariablesMayEndWithACarriageReturn(t *testing.T) {
	s, err := loadSettings(t, nil, "", map[string]string{"LIMPET_DATA_DIR": "/data\r", "LIMPET_CLUSTER_KEY": testClusterKey + "\r", "LIMPET_JOIN": "a:1,b:2\r"})
	if err != nil || s.DataDir != "/data" || !slices.Equal(s.Join, []string{"a:1", "b:2"}) {
		t.Errorf("got %+v, %v; want the data directory /data and two nodes to join", s, err)
	}
	if key, _, err := s.ClusterKeys(); err != nil || base64.StdEncoding.EncodeToString(key) != testClusterKey {
		t.Errorf("the key is %q, %v; want the key from the variable", key, err)
	}
	c, err := tlsfiles.Settings{}.WithEnvironment(func(name string) string {
		return map[string]string{"LIMPET_TLS": "true\r", "HATCHET_CLIENT_TLS_SERVER_NAME": "limpet\r"}[name]
	})
	if err != nil || c.TLS != "true" || c.ServerName != "limpet" {
		t.Errorf("got %+v, %v; want TLS and the server name limpet", c, err)
	}
}
