package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/dev/devenv"
	"github.com/limpet-dev/limpet/internal/host/textfile"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/transport/auth"
)

// localNode is the default gRPC address of a node on this machine.
const localNode = "127.0.0.1:7077"

// errNoCluster means that no node listens on this machine, and that no other address is configured.
var errNoCluster = errors.New("no cluster found")

func (c *client) bindFlags(root *cobra.Command) {
	f := root.PersistentFlags()
	f.StringVar(&c.addr, "addr", "", "`host:port` of any node; separate several with commas")
	f.StringVar(&c.tokenFile, "token-file", "", "`file` that contains the token")
	f.StringVar(&c.token, "token", "", "`token`; other users can see it in the process list, so prefer --token-file or LIMPET_TOKEN")
	f.StringVar(&c.context, "context", "", "`name` of the context to use, see limpet context")
	f.StringVarP(&c.output, "output", "o", "table", "output `format`: "+choice.Or(output.Formats()))
	f.BoolVar(&c.noHeaders, "no-headers", false, "print tables without the header row")
	f.DurationVar(&c.timeout, "timeout", 15*time.Second, "maximum time to wait for an answer")
	f.StringVar(&c.tls.TLS, "tls", "", "connect with TLS: true or false (default LIMPET_TLS)")
	f.Lookup("tls").NoOptDefVal = "true"
	f.StringVar(&c.tls.CA, "tls-ca", "", "PEM `file` with the CA certificate of the nodes (default LIMPET_TLS_CA)")
	f.StringVar(&c.tls.ServerName, "tls-server-name", "", "host `name` to expect in the certificates of the nodes (default LIMPET_TLS_SERVER_NAME)")
	f.StringVar(&c.tls.Cert, "tls-cert", "", "PEM `file` with the client certificate, if nodes require one (default LIMPET_TLS_CLIENT_CERT)")
	f.StringVar(&c.tls.Key, "tls-key", "", "PEM `file` with the key of the client certificate (default LIMPET_TLS_CLIENT_KEY)")
}

// connectionHelp is the text of `limpet help connection`.
const connectionHelp = `A command can connect to any node of a cluster. It uses the first token that it finds:

  1. the flag --token or --token-file
  2. the context of --context; or the context chosen with "limpet context use", if none of the four variables below is set
  3. the environment variable LIMPET_TOKEN
  4. the environment variable HATCHET_CLIENT_TOKEN
  5. the file ./.limpet-dev/token, which "limpet dev" writes
  6. on a terminal, the command asks for a token

It uses the first node address that it finds:

  1. the flag --addr
  2. the same context
  3. the environment variable LIMPET_ADDR
  4. the environment variable HATCHET_CLIENT_HOST_PORT
  5. the file ./.limpet-dev/addr, if the token is from ./.limpet-dev/token
  6. the addresses in the token
  7. 127.0.0.1:7077, also if no node answers at the addresses in the token

The command connects with TLS if --tls, LIMPET_TLS or the context says so, or if another TLS setting is given. It also reads the variables
of the Hatchet SDKs: HATCHET_CLIENT_TLS_STRATEGY, _ROOT_CA_FILE, _SERVER_NAME, _CERT_FILE and _KEY_FILE.`

// devTokenFile returns the path of the token that a development cluster writes.
func devTokenFile() string { return filepath.Join(devcluster.DefaultDir, "token") }

// connectionVariable returns the first environment variable that sets an address or a token, or "" if none does.
func connectionVariable() string {
	for _, name := range []string{"LIMPET_ADDR", "LIMPET_TOKEN", "HATCHET_CLIENT_HOST_PORT", "HATCHET_CLIENT_TOKEN"} {
		if os.Getenv(name) != "" {
			return name
		}
	}
	return ""
}

// contextOverride returns a text that names the flag, the variable or the typed token that overrides the selected
// context. It returns "" if nothing does, or if the flag --context names the context.
func (c *client) contextOverride() string {
	switch {
	case c.context != "":
		return ""
	case c.token != "":
		return "--token"
	case c.tokenFile != "":
		return "--token-file"
	case c.typedToken != "":
		return "the token that you typed"
	case connectionVariable() != "":
		return "the environment variable " + connectionVariable()
	}
	return ""
}

// selectedContext returns the context for this command. The result is empty if no context is selected, or if a flag or
// variable overrides it.
func (c *client) selectedContext() (clusterContext, error) {
	if c.contextOverride() != "" {
		return clusterContext{}, nil
	}
	if c.contextStore == nil {
		book, err := openContextStore()
		if err != nil {
			return clusterContext{}, &exitError{code: exitUsage, err: err}
		}
		c.contextStore = book
	}
	name := c.context
	if name == "" {
		name = c.contextStore.Selected
	}
	found, ok := c.contextStore.Find(name)
	if !ok && name != "" {
		return found, &exitError{code: exitNotFound, err: unknownContextError(name, c.contextStore)}
	}
	return found, nil
}

// overrideHint returns a hint if a flag or variable overrides the selected context, and the command may therefore have
// used another cluster. Users often don't know that, for example if their environment contains a token.
func (c *client) overrideHint() string {
	by := c.contextOverride()
	if by == "" || c.addr != "" {
		return ""
	}
	book, err := openContextStore()
	if err != nil || book.Selected == "" {
		return ""
	}
	return fmt.Sprintf("; context %s is ignored because of %s; remove that, or add --addr", book.Selected, by)
}

// nodeAddrs returns the addresses of the nodes, in the order in which to try them.
func (c *client) nodeAddrs() ([]string, error) {
	if err := c.promptForToken(); err != nil {
		return nil, err
	}
	place, err := c.selectedContext()
	if err != nil {
		return nil, err
	}
	token, from := c.findToken()
	text := c.addr
	for _, next := range []string{place.Addr, os.Getenv("LIMPET_ADDR"), os.Getenv("HATCHET_CLIENT_HOST_PORT")} {
		if text == "" {
			text = next
		}
	}
	// The current directory can contain the address of a development cluster. Use this address only without a token or
	// with the token of that cluster. Otherwise, a user who prepared this directory could receive a token for another
	// cluster.
	if text == "" && (token == "" || from == devTokenFile()) {
		text = readLine(filepath.Join(devcluster.DefaultDir, "addr"))
	}
	if text == "" {
		if said, err := auth.UnverifiedClaims(token); err == nil {
			text = said.GRPCAddress
			c.addrFromToken = text != ""
		}
	}
	if text == "" {
		text = localNode
	}
	var out []string
	for a := range strings.SplitSeq(strings.TrimPrefix(text, "ipv4:"), ",") {
		a = strings.TrimSpace(a)
		if !hasPort(a) {
			return nil, &exitError{code: exitUsage, err: fmt.Errorf("--addr is %q: must be host:port of the gRPC port of a node, without http://; separate several with commas", text)}
		}
		out = append(out, a)
	}
	return out, nil
}

// findToken returns the token and its source. Both are "" if there is no token.
func (c *client) findToken() (token, from string) {
	place, err := c.selectedContext()
	if err != nil {
		return "", "" // ignore the error here, because nodeAddrs and credentials report it
	}
	for _, t := range []struct{ token, from string }{
		{c.token, "--token"},
		{c.typedToken, "standard input"},
		{readLine(c.tokenFile), c.tokenFile},
		{place.ReadToken(), "context " + place.Name},
		{os.Getenv("LIMPET_TOKEN"), "LIMPET_TOKEN"},
		{os.Getenv("HATCHET_CLIENT_TOKEN"), "HATCHET_CLIENT_TOKEN"},
		{readLine(devTokenFile()), devTokenFile()},
	} {
		if token := strings.TrimSpace(t.token); token != "" { // files and shells add a line break
			return token, t.from
		}
	}
	return "", ""
}

// requireToken returns the token, or an error that says how to set one. Tokens and addresses are searched in the same
// order, because they must belong to the same cluster.
func (c *client) requireToken() (string, error) {
	if err := c.promptForToken(); err != nil {
		return "", err
	}
	switch {
	case c.token != "" && c.tokenFile != "":
		return "", &exitError{code: exitUsage, err: errors.New("--token and --token-file cannot be used together; use only --token-file")}
	case c.token != "":
		c.warn("other users of this machine can see --token in the process list; use --token-file or the environment variable LIMPET_TOKEN")
	case c.tokenFile != "":
		if _, err := textfile.Value(c.tokenFile); err != nil {
			return "", &exitError{code: exitUsage, err: fmt.Errorf("--token-file is %q: %w; each node has a token in the file admin.token of its data directory, which only root and the user of the node can read", c.tokenFile, err)}
		}
	}
	if token, _ := c.findToken(); token != "" {
		return token, nil
	}
	return "", c.missingTokenError(localNode)
}

// missingTokenError returns the error for a missing token. Most users without a token have no cluster either, so the
// error can say how to start one.
func (c *client) missingTokenError(local string) error {
	place, err := c.selectedContext()
	if err != nil {
		return err
	}
	if place.TokenFile != "" {
		_, err := textfile.Value(place.TokenFile)
		return &exitError{code: exitUsage, err: fmt.Errorf("context %s: no token found in %s: %w; to use another file, run `%s`", place.Name, place.TokenFile, err, commandWithValue("limpet context add {} --token-file FILE", place.Name))}
	}
	if c.addr == "" && place.Addr == "" && connectionVariable() == "" && !isListening(local) {
		return &exitError{code: exitUnavailable, err: fmt.Errorf("%w: nothing listens on %s, this directory has no %s, and no address is set; to start a cluster on this machine, run `%s dev`; to connect to another one, see `limpet help connection`",
			errNoCluster, local, devcluster.DefaultDir, programName())}
	}
	return &exitError{code: exitUsage, err: errors.New("no token: use --token-file, or set LIMPET_TOKEN or HATCHET_CLIENT_TOKEN; once the cluster has formed, each node has an admin token in the file admin.token of its data directory (if the file is missing, /readyz on the HTTP port of the node shows what the node waits for)")}
}

// isListening reports whether a program listens at an address of this machine.
func isListening(addr string) bool {
	const patience = 300 * time.Millisecond
	conn, err := (&net.Dialer{Timeout: patience}).DialContext(context.Background(), "tcp", addr)
	if err != nil {
		return false
	}
	_ = conn.Close()
	return true
}

// tlsSettings returns the TLS settings for connections to nodes. The settings of a development cluster are used only
// together with the token of that cluster.
func (c *client) tlsSettings() (tlsfiles.Settings, error) {
	place, err := c.selectedContext()
	if err != nil {
		return tlsfiles.Settings{}, err
	}
	if place.Name != "" { // ignore the environment, which may be for another cluster
		s, err := c.tls.WithEnvironment(place.EnvironmentValue)
		if err != nil {
			return s, &exitError{code: exitUsage, err: fmt.Errorf("context %s: %w", place.Name, err)}
		}
		return s, nil
	}
	dev := map[string]string{}
	if _, from := c.findToken(); from == devTokenFile() {
		dev = devenv.Read(filepath.Join(devcluster.DefaultDir, "env"))
	}
	s, err := c.tls.WithEnvironment(func(name string) string { return cmp.Or(os.Getenv(name), dev[name]) })
	if err != nil {
		return s, &exitError{code: exitUsage, err: err}
	}
	return s, nil
}

// tlsConfig returns the TLS configuration for connections to nodes, or nil for plain text.
func (c *client) tlsConfig() (func() *tls.Config, error) {
	s, err := c.tlsSettings()
	if err != nil {
		return nil, err
	}
	config, err := s.Config()
	if err != nil {
		return nil, &exitError{code: exitUsage, err: err}
	}
	addrs, err := c.nodeAddrs()
	if err != nil {
		return nil, err
	}
	if text := s.CleartextWarning(addrs); text != "" {
		c.warn(text)
	}
	return config, nil
}

// readLine returns the value in a file, or "" if it can't be read.
func readLine(file string) string {
	value, err := textfile.Value(file)
	if err != nil {
		return ""
	}
	return value
}

// readSecret reads a secret from standard input. On a terminal, it prints prompt and does not show what the user types.
func (c *client) readSecret(prompt string) (string, error) {
	if fd, ok := c.stdinTerminal(); ok {
		_, _ = fmt.Fprint(c.io.err, prompt)
		raw, err := term.ReadPassword(fd)
		_, _ = fmt.Fprintln(c.io.err)
		if err != nil {
			return "", fmt.Errorf("read the token from the terminal: %w", err)
		}
		return strings.TrimSpace(string(raw)), nil
	}
	token, err := readText(c.io.in, "-")
	if err != nil {
		return "", &exitError{code: exitUsage, err: fmt.Errorf("read the token: %w", err)}
	}
	return token, nil
}

// stdinTerminal returns the file descriptor of standard input. The result ok is false if standard input is not a
// terminal.
func (c *client) stdinTerminal() (fd int, ok bool) {
	f, ok := c.io.in.(*os.File)
	if !ok {
		return 0, false
	}
	fd = int(f.Fd())
	return fd, term.IsTerminal(fd)
}

// promptForToken asks for a token on the terminal if no token is configured. If there is no cluster either, it returns
// an error instead.
func (c *client) promptForToken() error {
	if token, _ := c.findToken(); token != "" || c.token != "" || c.tokenFile != "" {
		return nil
	}
	if _, ok := c.stdinTerminal(); !ok || c.silent {
		return nil
	}
	if err := c.missingTokenError(localNode); errors.Is(err, errNoCluster) {
		return err
	}
	var err error
	c.typedToken, err = c.readSecret("No token is set with --token-file or LIMPET_TOKEN. Token: ")
	return err
}
