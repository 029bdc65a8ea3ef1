package server

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/host/textfile"
)

// ClusterKeys returns the primary cluster key, and the other keys that the node accepts. There are none if the node is
// a development node without a key.
func (s *Settings) ClusterKeys() (primary []byte, others [][]byte, err error) {
	text := s.ClusterKey
	if s.ClusterKeyFile != "" {
		raw, err := textfile.Bytes(s.ClusterKeyFile) // comments can have another encoding than UTF-8
		if errors.Is(err, fs.ErrNotExist) {
			return nil, nil, s.invalidSetting("cluster-key-file", s.ClusterKeyFile, "no such file; to create a key, use `limpet keygen`")
		} else if err != nil {
			return nil, nil, s.invalidSetting("cluster-key-file", s.ClusterKeyFile, err.Error())
		}
		text = string(raw)
	}
	number := 0
	for line := range strings.Lines(text) {
		number++
		if line = strings.TrimSpace(line); line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		key, err := base64.StdEncoding.DecodeString(line)
		if err != nil || (len(key) != 16 && len(key) != 24 && len(key) != 32) {
			const want = "must be 16, 24 or 32 bytes in base64, as `limpet keygen` prints"
			if s.ClusterKeyFile != "" {
				return nil, nil, s.invalidSetting("cluster-key-file", s.ClusterKeyFile, fmt.Sprintf("line %d %s", number, want))
			}
			return nil, nil, errors.New("setting cluster-key: " + want)
		}
		if primary == nil {
			primary = key
		} else {
			others = append(others, key)
		}
	}
	if primary == nil && !s.Dev && s.ClusterKeyFile != "" {
		return nil, nil, s.invalidSetting("cluster-key-file", s.ClusterKeyFile, "the file contains no key; create one with `limpet keygen`, and use it on all nodes")
	}
	if primary == nil && !s.Dev {
		return nil, nil, errors.New("setting cluster-key is empty; create a key with `limpet keygen`, and use it on all nodes; for a development cluster, use --dev instead")
	}
	return primary, others, nil
}

// securityWarnings returns warnings about the settings, for example if other users of this machine can read the cluster
// key, or if tokens cross the network unencrypted.
func (s *Settings) securityWarnings() (out []string) {
	out = append(out, s.Warnings...)
	if s.valueSources["cluster-key"] == "--cluster-key" {
		out = append(out, "other users of this machine can see --cluster-key in the process list; use --cluster-key-file, or the environment variable LIMPET_CLUSTER_KEY")
	}
	if s.Insecure && s.valueSources["insecure"] != "" {
		out = append(out, "insecure: tokens and payloads are sent unencrypted over the network; set tls-cert and tls-key instead")
	}
	file := s.ClusterKeyFile
	if file == "" && strings.HasPrefix(s.valueSources["cluster-key"], s.file+":") {
		file = s.file
	}
	if file == "" {
		return out
	}
	if files.IsExposed(file) {
		out = append(out, fmt.Sprintf("other users of this machine can read the cluster key in %s; run `chmod go= %[1]s`", file))
	}
	return out
}

// reloadOnSIGHUP reads the certificate and the cluster keys again at each SIGHUP, until ctx is done. If a file is
// invalid, the node keeps the current certificate or keys.
func (p *program) reloadOnSIGHUP(ctx context.Context) {
	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP)
	defer signal.Stop(hup)
	for {
		select {
		case <-ctx.Done():
			return
		case <-hup:
		}
		p.notifyManager(serviceReloading)
		if p.certificate != nil {
			p.certificate.Reload()
		}
		primary, others, err := p.settings.ClusterKeys()
		if err == nil {
			err = p.node.SetKeys(primary, others)
		}
		p.notifyManager(serviceReady)
		if err != nil {
			p.log.Error("SIGHUP: could not read the cluster keys; the node keeps the current ones", "error", err)
			continue
		}
		p.keys.Set(primary, others)
	}
}
