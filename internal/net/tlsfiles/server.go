package tlsfiles

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
)

const (
	// ExpiryWarning is how long before its expiry the server starts to warn about a certificate.
	ExpiryWarning = 30 * 24 * time.Hour

	reloadInterval  = 10 * time.Second
	warningInterval = 24 * time.Hour
)

// ServerFiles are the names of the files for a server's ports. The files must be in PEM or DER format.
type ServerFiles struct {
	// Cert contains the certificate and any intermediate certificates. Key contains the private key.
	Cert, Key string
	// ClientCA contains the authorities that sign client certificates. If it is empty, clients need no certificate.
	ClientCA string
}

// ClientPolicy defines which clients a port accepts if [ServerFiles.ClientCA] is set.
type ClientPolicy bool

// Policies for client certificates.
const (
	// RequireCertificate accepts only clients with a valid certificate.
	RequireCertificate ClientPolicy = true
	// AllowAnyClient also accepts clients without a certificate. If a client sends one, it must be valid.
	AllowAnyClient ClientPolicy = false
)

// Server provides the certificate for the ports of a server, and loads new files when they change. It is safe for
// concurrent use.
type Server struct {
	files   ServerFiles
	log     hclog.Logger
	now     func() time.Time
	current atomic.Pointer[loadedFiles]

	mu           sync.Mutex // held while the files are read
	lastContents []byte     // contents of the files at the last look, valid or not
	lastWarning  time.Time
	pendingFrom  time.Time // start of the new certificate's validity, if it was too early to use it
}

// loadedFiles contains the certificates from the latest files that were valid.
type loadedFiles struct {
	certificate tls.Certificate
	clients     *x509.CertPool // nil if clients need no certificate
	validFrom   time.Time
	expires     time.Time
}

// NewServer loads the files. If a file is invalid, the error is a [*FileError].
func NewServer(files ServerFiles, log hclog.Logger, now func() time.Time) (*Server, error) {
	s := &Server{files: files, log: log, now: now}
	m, err := s.loadChangedFiles(nil)
	if err != nil {
		return nil, err
	}
	s.current.Store(m)
	if m.validFrom.After(now()) {
		log.Error("TLS certificate is not valid yet, clients reject it; check the clock of this machine", "file", files.Cert, "begins", formatDate(m.validFrom))
	}
	return s, nil
}

// loadChangedFiles reads the files and stores their contents in lastContents. It returns nil if they are equal to
// before, the contents that the caller already knows.
func (s *Server) loadChangedFiles(before []byte) (*loadedFiles, error) {
	cert, certErr := readPEM("tls-cert", s.files.Cert)
	key, keyErr := readPEM("tls-key", s.files.Key)
	var ca []byte
	var caErr error
	if s.files.ClientCA != "" {
		ca, caErr = readPEM("tls-client-ca", s.files.ClientCA)
	}
	if s.lastContents = bytes.Join([][]byte{cert, key, ca}, []byte{0}); bytes.Equal(before, s.lastContents) {
		return nil, nil
	}
	for _, err := range []error{certErr, keyErr, caErr} {
		if err != nil {
			return nil, err
		}
	}
	p, err := loadKeyPair(s.files.Cert, cert, s.files.Key, key, x509.ExtKeyUsageServerAuth)
	if err != nil {
		return nil, err
	}
	m := &loadedFiles{certificate: p}
	m.validFrom, m.expires = validityPeriod(p)
	if s.files.ClientCA != "" {
		if m.clients, err = parsePool("tls-client-ca", s.files.ClientCA, ca); err != nil {
			return nil, err
		}
	}
	return m, nil
}

// Reload loads the files if they have changed. New connections then use the new certificate, and open ones continue. If
// the files are invalid, it logs an error and keeps the old certificate.
func (s *Server) Reload() {
	s.mu.Lock()
	defer s.mu.Unlock()
	before, now := s.lastContents, s.now()
	if !s.pendingFrom.IsZero() && !s.pendingFrom.After(now) {
		before = nil // the new certificate has become valid, so load the files although they are unchanged
	}
	m, err := s.loadChangedFiles(before)
	if m == nil && err == nil {
		return
	}
	old := s.current.Load()
	s.pendingFrom = time.Time{}
	switch {
	case err != nil || !old.expires.After(now): // the files are invalid, or any new certificate is better than the expired old one
	case !m.expires.After(now):
		err = &FileError{"tls-cert", s.files.Cert, "the certificate in the file expired on " + formatDate(m.expires)}
	case m.validFrom.After(now):
		s.pendingFrom = m.validFrom
		err = &FileError{"tls-cert", s.files.Cert, "the certificate in the file is valid from " + formatDate(m.validFrom) + "; this node uses it from then on"}
	}
	if err != nil {
		s.log.Error("failed to load new TLS certificate, keeping the old one", "error", err, "old_expires", formatDate(old.expires))
		return
	}
	s.current.Store(m)
	s.lastWarning = time.Time{}
	s.log.Info("loaded new TLS certificate for new connections", "file", s.files.Cert, "expires", formatDate(m.expires))
}

// Watch checks the files every 10 seconds until ctx is cancelled. Once a day, it logs a warning if the certificate
// expires soon.
func (s *Server) Watch(ctx context.Context) {
	tick := time.NewTicker(reloadInterval)
	defer tick.Stop()
	for {
		s.warnOfExpiry()
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			s.Reload()
		}
	}
}

func (s *Server) warnOfExpiry() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, end := s.now(), s.Expires()
	if end.Sub(now) > ExpiryWarning || now.Sub(s.lastWarning) < warningInterval {
		return
	}
	s.lastWarning = now
	const next = "replace the file with a new certificate from `limpet tls cert`, no restart is needed"
	if end.After(now) {
		s.log.Warn("TLS certificate expires soon; "+next, "file", s.files.Cert, "expires", formatDate(end))
		return
	}
	s.log.Error("TLS certificate has expired, clients reject it; "+next, "file", s.files.Cert, "expired", formatDate(end))
}

func formatDate(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 MST") }

// Expires returns when the certificate in use expires.
func (s *Server) Expires() time.Time { return s.current.Load().expires }

// Config returns the configuration for a listener with the given protocol, "h2" or "http/1.1". Each handshake uses the
// latest valid files.
func (s *Server) Config(callers ClientPolicy, protocol string) *tls.Config {
	if callers == RequireCertificate {
		return s.config(tls.RequireAndVerifyClientCert, protocol)
	}
	return s.config(tls.VerifyClientCertIfGiven, protocol)
}

// PublicConfig is like Config, but never asks for a client certificate. A browser would ask its user to choose one.
func (s *Server) PublicConfig(protocol string) *tls.Config {
	return s.config(tls.NoClientCert, protocol)
}

func (s *Server) config(clientAuth tls.ClientAuthType, protocol string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			m := s.current.Load()
			c := &tls.Config{
				MinVersion: tls.VersionTLS13, NextProtos: []string{protocol}, Certificates: []tls.Certificate{m.certificate},
				SessionTicketsDisabled: true, // so that every connection is checked against the present files
			}
			if m.clients != nil {
				c.ClientCAs, c.ClientAuth = m.clients, clientAuth
			}
			return c, nil
		},
	}
}
