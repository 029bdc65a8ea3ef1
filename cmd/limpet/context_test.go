package main

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
)

// fullContext returns a context in which each field has a different value.
func fullContext(name string) clusterContext {
	x := clusterContext{}
	for v, i := reflect.ValueOf(&x).Elem(), 0; i < v.NumField(); i++ {
		v.Field(i).SetString(name + " " + v.Type().Field(i).Name)
	}
	x.Name = name
	return x
}

func TestContextsAreSavedCompletely(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("HOME", t.TempDir())
	open := func() *contextStore {
		t.Helper()
		b, err := openContextStore()
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	b := open()
	b.Put(fullContext("prod"))
	b.Put(fullContext("lab"))
	b.Put(clusterContext{Name: "prod", Addr: "old:1", Token: "old"})
	b.Put(fullContext("prod")) // replaces the context with the same name
	b.Selected = "lab"
	if err := b.Save(); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(b.Path()); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("other users can read the tokens: %v, %v; want mode 0600", info.Mode(), err)
	}
	b = open()
	if !slices.Equal(b.Names(), []string{"lab", "prod"}) || b.Selected != "lab" {
		t.Errorf("the file contains %q, and %q is selected, want lab and prod, with lab selected", b.Names(), b.Selected)
	}
	for _, name := range b.Names() {
		if got, ok := b.Find(name); !ok || got != fullContext(name) {
			t.Errorf("the file contains %+v, want %+v", got, fullContext(name))
		}
	}
	b.Remove("lab")
	if _, ok := b.Find("lab"); ok || !slices.Equal(b.Names(), []string{"prod"}) {
		t.Errorf("after a removal, the contexts are %q, want only prod", b.Names())
	}
}

func TestContextSettingsAndToken(t *testing.T) {
	x := fullContext("prod")
	for name, want := range map[string]string{
		"LIMPET_TLS": x.TLS, "LIMPET_TLS_CA": x.CA, "LIMPET_TLS_SERVER_NAME": x.ServerName, "LIMPET_TLS_CLIENT_CERT": x.Cert, "LIMPET_TLS_CLIENT_KEY": x.Key, "LIMPET_TOKEN": "",
	} {
		if got := x.EnvironmentValue(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	if got := x.ReadToken(); got != "" { // the token file does not exist; another token might belong to another cluster
		t.Errorf("without the token file, the token is %q", got)
	}
	x.TokenFile = filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(x.TokenFile, []byte("new\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := x.ReadToken(); got != "new" {
		t.Errorf("the token is %q, want new", got)
	}
}
