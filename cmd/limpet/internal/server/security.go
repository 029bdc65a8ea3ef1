package server

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// checkTLS returns an error if TLS settings contradict each other. It also returns an error if other machines can reach
// a port without TLS, unless --insecure allows that.
func (s *Settings) checkTLS() error {
	switch {
	case s.TLSCert == "" && s.TLSKey != "":
		return s.invalidSetting("tls-key", s.TLSKey, "needs tls-cert; set both, or none")
	case s.TLSCert != "" && s.TLSKey == "":
		return s.invalidSetting("tls-cert", s.TLSCert, "needs tls-key; set both, or none")
	case s.TLSCert == "" && s.TLSClientCA != "":
		return s.invalidSetting("tls-client-ca", s.TLSClientCA, "needs tls-cert, because clients send certificates only over TLS")
	case s.TLSClientCA == "" && s.HTTPWithoutCert:
		return s.invalidSetting("http-without-cert", true, "has no effect without tls-client-ca; remove it, or set tls-client-ca")
	case s.TLSCert != "" && s.Insecure:
		return s.invalidSetting("insecure", true, "cannot be used with tls-cert; remove one of the two")
	case s.Insecure:
		return nil
	case s.TLSCert == "" && s.Browser != "" && !tlsfiles.OnLoopback(s.Browser):
		return s.invalidSetting("browser", s.Browser, "other machines can connect, and tickets would be sent unencrypted; set --tls-cert and --tls-key, or use --insecure behind a proxy with TLS")
	}
	return s.checkExposed()
}

// checkExposed returns an error if other machines can reach --grpc or --http without TLS.
func (s *Settings) checkExposed() error {
	if s.TLSCert != "" {
		return nil
	}
	for _, port := range []struct{ name, listen string }{{"grpc", s.GRPC}, {"http", s.HTTP}} {
		if !tlsfiles.OnLoopback(port.listen) {
			return s.invalidSetting(port.name, port.listen, "other machines can connect, and tokens would be sent unencrypted; set --tls-cert and --tls-key (create them with `limpet tls init`), or use --insecure on a private network")
		}
	}
	return nil
}

// rejectClientFlags returns an error if a node is started with a flag for client commands, such as --tls-ca. The error
// omits the value, which can be a token.
func rejectClientFlags(cmd *cobra.Command) (err error) {
	cmd.InheritedFlags().VisitAll(func(f *pflag.Flag) {
		if !f.Changed || f.Name == "output" || err != nil {
			return
		}
		next := "remove it"
		if f.Name == "tls-ca" {
			next = "for the CA of client certificates, use --tls-client-ca"
		}
		err = clusterapi.Mark(fmt.Errorf("--%s is for client commands, not for a node; %s", f.Name, next), ErrSettings)
	})
	return err
}

// requireClusterKey returns an error if a node without a cluster key listens for nodes on other machines. Otherwise,
// any program could join the cluster and read its data. The parameter keyless is true if the node has no cluster key.
func (s *Settings) requireClusterKey(keyless bool) error {
	if !keyless {
		return nil
	}
	for _, port := range []struct{ name, listen string }{{"peer", s.Peer}, {"gossip", s.Gossip}} {
		if !tlsfiles.OnLoopback(port.listen) {
			return s.invalidSetting(port.name, port.listen, "other machines can connect, and without a cluster key any of them could join the cluster; set --cluster-key-file (create a key with `limpet keygen`), or listen on 127.0.0.1")
		}
	}
	return nil
}

// LoadCertificate loads the files for TLS on --grpc and --http. It returns nil if TLS is not configured.
func (s *Settings) LoadCertificate(log hclog.Logger) (*tlsfiles.Server, error) {
	if s.TLSCert == "" {
		return nil, nil
	}
	c, err := tlsfiles.NewServer(tlsfiles.ServerFiles{Cert: s.TLSCert, Key: s.TLSKey, ClientCA: s.TLSClientCA}, log, time.Now)
	if wrong, ok := errors.AsType[*tlsfiles.FileError](err); ok {
		return nil, s.invalidSetting(wrong.Setting, wrong.File, wrong.Want)
	}
	return c, err
}

// portSecurity reports how --grpc and --http are secured. The cluster status shows it.
func (p *program) portSecurity() clusterapi.Ports {
	if p.certificate == nil {
		return clusterapi.Ports{Insecure: p.settings.Insecure}
	}
	return clusterapi.Ports{CertificateEnds: p.certificate.Expires()}
}

// tlsConfig returns the TLS configuration for a port, or nil without TLS.
func (p *program) tlsConfig(callers tlsfiles.ClientPolicy, protocol string) *tls.Config {
	if p.certificate == nil {
		return nil
	}
	return p.certificate.Config(callers, protocol)
}

// httpListener returns l, with TLS if it is configured.
func (p *program) httpListener(l net.Listener) net.Listener {
	if config := p.tlsConfig(tlsfiles.ClientPolicy(!p.settings.HTTPWithoutCert), "http/1.1"); config != nil {
		return tls.NewListener(l, config)
	}
	return l
}
