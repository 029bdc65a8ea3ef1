package main

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/text/input"
)

const (
	day = 24 * time.Hour
	// authorityDays is the validity of the authority that `limpet tls init` creates. certificateDays is the default for
	// other certificates.
	authorityDays   = 3650
	certificateDays = 730
	// clockTolerance is the time by which certificates are backdated, because the clocks of other machines may be slow.
	clockTolerance = time.Hour
)

func newTLS(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "tls", Short: "Create and show the TLS certificates of a cluster"}
	cmd.AddCommand(newTLSInit(c), newTLSCert(c), newTLSShow(c))
	return cmd
}

// certificateMaker creates certificates and writes them to a directory.
type certificateMaker struct {
	c     *client
	dir   string
	days  int
	force bool
}

func (m *certificateMaker) bindFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&m.dir, "dir", "tls", "directory for the files; do not copy its ca.key to the nodes")
	f.IntVar(&m.days, "days", certificateDays, "validity of the certificates in days")
	f.BoolVar(&m.force, "force", false, "replace existing files")
}

const subjectHelp = `For a node, write NAME=ADDRESS with all host names and IP addresses of the node, separated by commas. For a client, write only a
NAME. The certificates of all nodes are also valid for the name ` + tlsfiles.CommonName + `. Clients can expect this name from every node
with --tls-server-name ` + tlsfiles.CommonName + ` or HATCHET_CLIENT_TLS_SERVER_NAME=` + tlsfiles.CommonName + `.`

func newTLSInit(c *client) *cobra.Command {
	m := &certificateMaker{c: c}
	cmd := &cobra.Command{
		Use: "init NODE=ADDRESS[,ADDRESS]...", Short: "Create a certificate authority, and certificates for nodes and clients",
		Long:    "Create a certificate authority (CA), a certificate for each node, and one for clients.\n\n" + subjectHelp,
		Example: "  limpet tls init node-1=10.0.0.1 node-2=10.0.0.2,node-2.example.org node-3=10.0.0.3",
		Args:    cobra.ArbitraryArgs,
		RunE: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return &exitError{code: exitUsage, err: errors.New("NODE=ADDRESS is missing; usage: limpet tls init node-1=10.0.0.1 node-2=10.0.0.2")}
			}
			subjects, err := parseSubjects(args)
			if err != nil {
				return err
			}
			if err := c.checkOutput(); err != nil {
				return err
			}
			if !slices.ContainsFunc(subjects, func(s certificateSubject) bool { return len(s.addresses) == 0 }) {
				subjects = append(subjects, certificateSubject{name: "client"})
			}
			return m.initAuthority(subjects)
		},
	}
	m.bindFlags(cmd)
	return cmd
}

func newTLSCert(c *client) *cobra.Command {
	m := &certificateMaker{c: c}
	cmd := &cobra.Command{
		Use: "cert NAME[=ADDRESS,...]", Short: "Create another certificate for a node or client",
		Long:    "Create another certificate for a node or client. It is signed by the authority that `limpet tls init` created.\n\n" + subjectHelp,
		Example: "  limpet tls cert node-4=10.0.0.4\n  limpet tls cert gpu-1\n  limpet tls cert node-1=10.0.0.1 --force     # renew it; the node loads it without a restart",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			subjects, err := parseSubjects(args)
			if err != nil {
				return err
			}
			authority, err := m.authority()
			if err == nil {
				err = m.check(subjects)
			}
			if err != nil {
				return err
			}
			return m.issueCertificates(authority, subjects)
		},
	}
	m.bindFlags(cmd)
	return cmd
}

// certificateSubject is a node or client that gets a certificate. Clients have no addresses.
type certificateSubject struct {
	name      string
	addresses []string
}

func parseSubjects(args []string) (out []certificateSubject, err error) {
	bad := func(arg, want string) error {
		return &exitError{code: exitUsage, err: fmt.Errorf("%q: %s", arg, want)}
	}
	for _, arg := range args {
		name, list, isNode := strings.Cut(arg, "=")
		s := certificateSubject{name: name}
		if name == "" || name == "ca" || strings.ContainsFunc(name, func(r rune) bool { return !strings.ContainsRune("abcdefghijklmnopqrstuvwxyz0123456789-._", r) }) || name[0] == '.' {
			return nil, bad(arg, "the name can contain only a-z, 0-9, -, . and _, and must not be ca, because it is used as a file name")
		}
		if slices.ContainsFunc(out, func(o certificateSubject) bool { return o.name == name }) {
			return nil, bad(arg, "this name is used twice")
		}
		for addr := range strings.SplitSeq(list, ",") {
			if addr = strings.TrimSpace(addr); addr == "" && !isNode {
				continue
			}
			isHost := addr != "" && !strings.ContainsAny(addr, ":/ ")
			if !isHost && net.ParseIP(addr) == nil {
				return nil, bad(arg, "an address must be a host name or an IP address, without a port")
			}
			s.addresses = append(s.addresses, addr)
		}
		out = append(out, s)
	}
	return out, nil
}

func (m *certificateMaker) filePath(name string) string { return filepath.Join(m.dir, name) }

// initAuthority creates a new authority, and then the certificates.
func (m *certificateMaker) initAuthority(subjects []certificateSubject) error {
	if err := os.MkdirAll(m.dir, 0o700); err != nil {
		return fmt.Errorf("create the directory: %w", err)
	}
	if _, err := os.Stat(m.filePath("ca.key")); err == nil && !m.force {
		return &exitError{code: exitConflict, err: fmt.Errorf("%s already exists: to create more certificates with this authority, use `limpet tls cert`; to replace it with a new authority, which no client trusts yet, use --force", m.filePath("ca.key"))}
	}
	if err := m.check(append([]certificateSubject{{name: "ca"}}, subjects...)); err != nil {
		return err
	}
	now := time.Now()
	authority, files, err := tlsfiles.NewAuthority("limpet authority of "+now.UTC().Format(time.DateOnly), now.Add(-clockTolerance), now.Add(authorityDays*day))
	if err != nil {
		return err
	}
	if err := files.Write(m.filePath("ca")); err != nil {
		return err
	}
	return m.issueCertificates(authority, subjects)
}

// check returns an error if --days is invalid, or if a file exists and --force is not set. It runs before any file is
// written.
func (m *certificateMaker) check(subjects []certificateSubject) error {
	if m.days < 1 || m.days > authorityDays {
		return &exitError{code: exitUsage, err: fmt.Errorf("--days is %d: must be 1 to %d", m.days, authorityDays)}
	}
	for _, s := range subjects {
		for _, ending := range []string{".crt", ".key"} {
			if _, err := os.Stat(m.filePath(s.name + ending)); err == nil && !m.force {
				return &exitError{code: exitConflict, err: fmt.Errorf("%s already exists; to replace it, use --force", m.filePath(s.name+ending))}
			}
		}
	}
	return nil
}

func (m *certificateMaker) authority() (*tlsfiles.Authority, error) {
	var f tlsfiles.Files
	texts := map[string]*[]byte{"ca.crt": &f.Cert, "ca.key": &f.Key}
	for _, name := range []string{"ca.crt", "ca.key"} {
		raw, err := os.ReadFile(m.filePath(name))
		if errors.Is(err, fs.ErrNotExist) {
			return nil, &exitError{code: exitNotFound, err: fmt.Errorf("--dir is %q: %s is missing; create it with `limpet tls init`", m.dir, name)}
		} else if err != nil {
			return nil, fmt.Errorf("read the authority: %w", err)
		}
		*texts[name] = raw
	}
	a, err := tlsfiles.ReadAuthority(f)
	if err != nil {
		return nil, &exitError{code: exitUsage, err: fmt.Errorf("--dir is %q: %w", m.dir, err)}
	}
	return a, nil
}

// issueCertificates creates the certificates, and prints which program needs which file.
func (m *certificateMaker) issueCertificates(authority *tlsfiles.Authority, subjects []certificateSubject) error {
	now := time.Now()
	rows := make([][]string, 0, len(subjects)+1)
	made := make([]string, 0, len(subjects))
	for _, s := range subjects {
		files, err := authority.Issue(s.name, s.addresses, now.Add(-clockTolerance), now.Add(time.Duration(m.days)*day))
		if err != nil {
			return err
		}
		if err := files.Write(m.filePath(s.name)); err != nil {
			return err
		}
		use := "clients, if nodes require a certificate: --tls-cert and --tls-key"
		if len(s.addresses) > 0 {
			use = "this node: settings tls-cert and tls-key"
		}
		rows, made = append(rows, []string{m.filePath(s.name + ".crt"), m.filePath(s.name + ".key"), use}), append(made, s.name)
	}
	if m.c.isForPrograms() {
		return m.c.printValue(map[string]any{"dir": m.dir, "made": made})
	}
	rows = append(rows, []string{m.filePath("ca.crt"), "-", "all clients: --tls-ca, or HATCHET_CLIENT_TLS_ROOT_CA_FILE"})
	return m.c.printTable("CERTIFICATE KEY USED-BY", rows)
}

func newTLSShow(c *client) *cobra.Command {
	return &cobra.Command{
		Use: "show FILE|ADDRESS", Short: "Show the certificates in a file, or those of a server",
		Long: "Show the certificates in a PEM file, or those of the server at host:port. With --tls-ca or LIMPET_TLS_CA, the command also checks\nwhether this authority signed them, and for a server, whether clients with these settings accept them.",
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := c.checkOutput(); err != nil {
				return err
			}
			list, err := certificatesAt(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			return c.showCertificates(args[0], list)
		},
	}
}

// certificatesAt returns the certificates in a file, or the certificates of the server at host:port.
func certificatesAt(ctx context.Context, place string) ([]*x509.Certificate, error) {
	_, err := os.Stat(place)
	if err != nil && !hasPort(place) {
		return nil, &exitError{code: exitUsage, err: fmt.Errorf("FILE|ADDRESS is %q: must be a PEM file, or host:port of a server: %w", place, err)}
	}
	if err != nil {
		shown, err := tlsfiles.FetchCertificates(ctx, place)
		if err != nil {
			return nil, &exitError{code: exitUnavailable, err: fmt.Errorf("%s: %w", place, err)}
		}
		return shown, nil
	}
	out, err := tlsfiles.ReadCertificates("", place)
	if e, ok := errors.AsType[*tlsfiles.FileError](err); ok {
		return nil, &exitError{code: exitUsage, err: fmt.Errorf("FILE is %q: %s", place, e.Want)}
	}
	return out, err
}

func (c *client) showCertificates(place string, list []*x509.Certificate) error {
	if c.isForPrograms() {
		out := make([]map[string]any, len(list))
		for i, x := range list {
			sum := sha256.Sum256(x.Raw)
			out[i] = map[string]any{
				"subject": x.Subject.String(), "issuer": x.Issuer.String(), "names": tlsfiles.Hosts(x), "authority": x.IsCA,
				"from": x.NotBefore, "expires": x.NotAfter, "sha256": hex.EncodeToString(sum[:]),
			}
		}
		return c.printValue(out)
	}
	rows := make([][]string, len(list))
	for i, x := range list {
		kind := "client"
		switch {
		case x.IsCA:
			kind = "CA"
		case slices.Contains(x.ExtKeyUsage, x509.ExtKeyUsageServerAuth):
			kind = "node"
		}
		left := "expired"
		if d := time.Until(x.NotAfter); d > 0 {
			left = fmt.Sprintf("%d days", int(d/day))
		}
		rows[i] = []string{input.Line(x.Subject.CommonName), kind, orDash(input.Line(strings.Join(tlsfiles.Hosts(x), " "))), x.NotAfter.UTC().Format(time.DateOnly), left, input.Line(x.Issuer.CommonName)}
	}
	if err := c.printTable("NAME TYPE HOSTS EXPIRES REMAINING ISSUER", rows); err != nil {
		return err
	}
	return c.verifyCertificates(place, list)
}

// verifyCertificates checks the certificates if an authority is configured. It returns an error if clients with the
// same settings would reject them. Otherwise, it prints that clients accept the server, or that the authority has
// signed the certificate in the file.
func (c *client) verifyCertificates(place string, list []*x509.Certificate) error {
	s, err := c.tls.WithEnvironment(os.Getenv)
	if err != nil {
		return &exitError{code: exitUsage, err: err}
	}
	if s.CA == "" {
		return nil
	}
	roots, err := tlsfiles.ReadPool("tls-ca", s.CA)
	if e, ok := errors.AsType[*tlsfiles.FileError](err); ok {
		return &exitError{code: exitUsage, err: fmt.Errorf("--tls-ca is %q: %s", s.CA, e.Want)}
	}
	want := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	shown := list[max(0, slices.IndexFunc(list, func(x *x509.Certificate) bool { return !x.IsCA }))] // skip the CA certificates at the start of the file
	for _, x := range list {
		want.Intermediates.AddCert(x)
	}
	verdict := "the certificate is signed by an authority in " + s.CA
	if _, err := os.Stat(place); err != nil { // place is the address of a server
		want.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
		if want.DNSName = s.ServerName; want.DNSName == "" {
			want.DNSName, _, _ = net.SplitHostPort(place)
		}
		verdict = fmt.Sprintf("clients with --tls-ca %s accept the certificate for the host name %s", s.CA, want.DNSName)
	}
	if _, err := shown.Verify(want); err != nil {
		return fmt.Errorf("clients with --tls-ca %s do not accept the certificate: %w", s.CA, err)
	}
	c.printLine("%s", verdict)
	return nil
}
