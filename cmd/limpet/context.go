package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/host/textfile"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
)

func newContext(c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "context", Short: "Manage contexts, which store how to connect to a cluster",
		Long: `Manage contexts, which store how to connect to a cluster.

A context has a name, the addresses of the nodes, the TLS settings and the token or its file. Select a context for one command with
--context NAME, or for all further commands with "limpet context use NAME". The latter is ignored if one of the environment variables
LIMPET_ADDR, LIMPET_TOKEN, HATCHET_CLIENT_HOST_PORT or HATCHET_CLIENT_TOKEN is set.`,
	}
	cmd.AddCommand(
		&cobra.Command{
			Use: "add NAME", Short: "Store the current connection settings and flags as a context", Args: cobra.ExactArgs(1),
			Example: "  limpet context add prod --addr 10.0.0.1:7077,10.0.0.2:7077 --token-file prod.token --tls-ca ca.crt\n  limpet context add dev     # in the directory of a development cluster",
			RunE:    func(_ *cobra.Command, args []string) error { return c.addContext(args[0]) },
		},
		&cobra.Command{
			Use: "use CONTEXT", Short: "Select the context for all further commands; - for none", Args: cobra.ExactArgs(1),
			RunE: func(_ *cobra.Command, args []string) error {
				name := args[0]
				if name == "-" {
					name = ""
				}
				return c.updateContexts(name, func(b *contextStore) error {
					b.Selected = name
					if name == "" {
						return c.printResult(map[string]any{"used": nil}, "no context is selected")
					}
					return c.printResult(map[string]any{"used": name}, "selected context %s", name)
				})
			},
		},
		&cobra.Command{
			Use: "list", Short: "List the contexts", Args: cobra.NoArgs,
			RunE: func(*cobra.Command, []string) error { return c.listContexts() },
		},
		&cobra.Command{
			Use: "remove CONTEXT", Short: "Delete a context", Args: cobra.ExactArgs(1),
			RunE: func(_ *cobra.Command, args []string) error {
				return c.updateContexts(args[0], func(b *contextStore) error {
					b.Remove(args[0])
					if b.Selected == args[0] {
						b.Selected = ""
					}
					return c.printResult(map[string]any{"removed": args[0]}, "deleted context %s", args[0])
				})
			},
		},
	)
	return cmd
}

// updateContexts reads the user's contexts, calls change, and saves them. If name is not "", a context with this name
// must exist.
func (c *client) updateContexts(name string, change func(*contextStore) error) error {
	if err := c.checkOutput(); err != nil {
		return err
	}
	b, err := openContextStore()
	if err != nil {
		return &exitError{code: exitUsage, err: err}
	}
	if _, ok := b.Find(name); !ok && name != "" {
		return &exitError{code: exitNotFound, err: unknownContextError(name, b)}
	}
	if err := change(b); err != nil {
		return err
	}
	return b.Save()
}

func unknownContextError(name string, b *contextStore) error {
	if len(b.Contexts) == 0 {
		return fmt.Errorf("unknown context %q; to create one, use `limpet context add`", name)
	}
	if near := input.Closest(name, b.Names()); near != "" {
		return fmt.Errorf("unknown context %q; did you mean %q?", name, near)
	}
	return fmt.Errorf("unknown context %q: must be %s", name, choice.Or(b.Names()))
}

func (c *client) addContext(name string) error {
	if err := input.Name("NAME", name); err != nil || name == "-" {
		return &exitError{code: exitUsage, err: fmt.Errorf("NAME is %q: not a valid name for a context; choose another one", name)}
	}
	addrs, err := c.nodeAddrs()
	if err != nil {
		return err
	}
	token, err := c.requireToken()
	if err != nil {
		return err
	}
	s, err := c.tlsSettings()
	if err != nil {
		return err
	}
	x := clusterContext{Name: name, Addr: strings.Join(addrs, ","), TLS: s.TLS, ServerName: s.ServerName}
	_, from := c.findToken()
	place, err := c.selectedContext()
	switch {
	case err != nil:
		return err
	case from == c.tokenFile || from == devTokenFile():
		x.TokenFile = from
	case from == "context "+place.Name && place.TokenFile != "":
		x.TokenFile = place.TokenFile
	default:
		x.Token = token
	}
	for _, file := range []struct {
		to   *string
		path string
	}{{&x.TokenFile, x.TokenFile}, {&x.CA, s.CA}, {&x.Cert, s.Cert}, {&x.Key, s.Key}} {
		if file.path == "" {
			continue
		}
		if *file.to, err = filepath.Abs(file.path); err != nil {
			return fmt.Errorf("find %s: %w", file.path, err)
		}
	}
	return c.updateContexts("", func(b *contextStore) error {
		b.Put(x)
		return c.printResult(map[string]any{"name": name, "addr": x.Addr, "file": b.Path()}, "added context %s for the cluster at %s; to select it, use `%s`", name, x.Addr, commandWithValue("limpet context use {}", name))
	})
}

func (c *client) listContexts() error {
	if err := c.checkOutput(); err != nil {
		return err
	}
	b, err := openContextStore()
	if err != nil {
		return &exitError{code: exitUsage, err: err}
	}
	rows, facts := [][]string{}, []map[string]any{}
	for _, x := range b.Contexts {
		used, token, secure := "-", orDash(x.TokenFile), "no"
		if x.Name == b.Selected {
			used = "yes"
		}
		if x.Token != "" {
			token = "stored in " + b.Path()
		}
		if x.TLS == "true" {
			secure = "yes"
		}
		rows = append(rows, []string{x.Name, used, x.Addr, secure, token})
		facts = append(facts, map[string]any{"name": x.Name, "used": x.Name == b.Selected, "addr": x.Addr, "tls": x.TLS == "true", "token_file": x.TokenFile})
	}
	if c.isForPrograms() {
		return c.printValue(facts)
	}
	if len(rows) == 0 {
		return c.printNote("no contexts found; to store the current connection settings, use `limpet context add NAME`")
	}
	return c.printTable("NAME SELECTED ADDRESS TLS TOKEN", rows)
}

// clusterContext contains the connection settings for one cluster. Paths of files are absolute.
type clusterContext struct {
	Name string `yaml:"name"`
	// Addr is the host:port of a node, or several separated by commas.
	Addr string `yaml:"addr,omitempty"`
	// TokenFile is the file with the token. If it is empty, Token contains the token itself.
	TokenFile  string `yaml:"token-file,omitempty"`
	Token      string `yaml:"token,omitempty"`
	TLS        string `yaml:"tls,omitempty"`
	CA         string `yaml:"tls-ca,omitempty"`
	ServerName string `yaml:"tls-server-name,omitempty"`
	Cert       string `yaml:"tls-cert,omitempty"`
	Key        string `yaml:"tls-key,omitempty"`
}

// EnvironmentValue returns the setting of the context that replaces an environment variable, such as LIMPET_TLS_CA. It
// returns "" if the context does not have this setting.
func (c clusterContext) EnvironmentValue(name string) string {
	return map[string]string{
		"LIMPET_TLS": c.TLS, "LIMPET_TLS_CA": c.CA, "LIMPET_TLS_SERVER_NAME": c.ServerName,
		"LIMPET_TLS_CLIENT_CERT": c.Cert, "LIMPET_TLS_CLIENT_KEY": c.Key,
	}[name]
}

// ReadToken returns the token, or "" if its file can't be read.
func (c clusterContext) ReadToken() string {
	if c.TokenFile == "" {
		return c.Token
	}
	token, err := textfile.Value(c.TokenFile)
	if err != nil {
		return "" // the caller reports that the token is missing
	}
	return token
}

// contextStore contains all contexts of a user.
type contextStore struct {
	// Selected is the name of the selected context. Commands use it unless a flag or variable overrides it. It is "" if
	// no context is selected.
	Selected string           `yaml:"used,omitempty"`
	Contexts []clusterContext `yaml:"contexts,omitempty"`

	file string
}

// openContextStore reads the contexts of the current user. The result is empty if no context was saved yet.
func openContextStore() (*contextStore, error) {
	dir, err := os.UserConfigDir()
	if err != nil {
		return &contextStore{}, nil //nolint:nilerr // a user without a home directory has no contexts
	}
	b := &contextStore{file: filepath.Join(dir, "limpet", "contexts.yaml")}
	raw, err := textfile.Bytes(b.file)
	if errors.Is(err, os.ErrNotExist) {
		return b, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the contexts in %s: %w", b.file, err)
	}
	d := yaml.NewDecoder(bytes.NewReader(raw))
	d.KnownFields(true)
	if err := d.Decode(b); err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("%s: %w", b.file, err)
	}
	return b, nil
}

// Path returns the path of the file with the contexts.
func (b *contextStore) Path() string { return b.file }

// Find returns the context with the given name.
func (b *contextStore) Find(name string) (clusterContext, bool) {
	i := slices.IndexFunc(b.Contexts, func(c clusterContext) bool { return c.Name == name })
	if i < 0 {
		return clusterContext{}, false
	}
	return b.Contexts[i], true
}

// Names returns the names of all contexts.
func (b *contextStore) Names() []string {
	out := make([]string, len(b.Contexts))
	for i, c := range b.Contexts {
		out[i] = c.Name
	}
	return out
}

// Put adds a context. It replaces a context with the same name.
func (b *contextStore) Put(c clusterContext) {
	b.Remove(c.Name)
	b.Contexts = append(b.Contexts, c)
	slices.SortFunc(b.Contexts, func(x, y clusterContext) int { return strings.Compare(x.Name, y.Name) })
}

// Remove deletes the context with the given name, if there is one.
func (b *contextStore) Remove(name string) {
	b.Contexts = slices.DeleteFunc(b.Contexts, func(c clusterContext) bool { return c.Name == name })
}

// Save writes the file with the contexts. Only the user can read it, because it can contain tokens.
func (b *contextStore) Save() error {
	if b.file == "" {
		return errors.New("no directory for contexts found; set HOME or XDG_CONFIG_HOME")
	}
	raw, err := yaml.Marshal(b)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(b.file), 0o700)
	}
	if err == nil {
		err = files.WriteAtomically(b.file, raw)
	}
	if err != nil {
		return fmt.Errorf("write the contexts: %w", err)
	}
	return nil
}
