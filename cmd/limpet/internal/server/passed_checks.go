package server

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/host/textfile"
	"github.com/limpet-dev/limpet/transport/auth"
)

// passedChecksFile is the name of a file in the data directory. It lists the checks of settings that the node has
// passed.
//
// Release 0.0.1 did not check all settings that are checked now, but its nodes must start after an upgrade. So
// [Settings.enforceUnlessUpgraded] only warns if an existing node fails one of the new checks. Once a node has passed a
// check, a failure is an error again.
const passedChecksFile = "passed-checks"

// Names of checks in the file passed-checks. All other checks have the name of their setting.
const (
	tlsCheckName        = "tls"         // other machines reach --grpc and --http only with TLS
	clusterKeyCheckName = "cluster-key" // other machines reach --peer and --gossip only with a cluster key
)

// enforceUnlessUpgraded returns err, which is the result of a check that release 0.0.1 did not have. If the node was
// already part of a cluster and has never passed this check, enforceUnlessUpgraded returns nil instead, and the node
// starts with a warning.
func (s *Settings) enforceUnlessUpgraded(check string, err error) error {
	if err == nil {
		s.passedChecks = append(s.passedChecks, check)
		return nil
	}
	if !s.wasClusterMember() || s.hasPassedBefore(check) {
		return err
	}
	s.Warnings = append(s.Warnings, err.Error()+". The node starts anyway, because it ran with this setting before")
	return nil
}

// wasClusterMember reports whether the data directory is from a node that was part of a cluster. It looks for files
// that exist only after a successful start.
func (s *Settings) wasClusterMember() bool {
	if s.DataDir == "" {
		return false
	}
	if _, err := os.Stat(filepath.Join(s.DataDir, "admin.token")); err == nil {
		return true
	}
	for _, name := range []string{"snapshots", "history"} {
		if files, err := os.ReadDir(filepath.Join(s.DataDir, name)); err == nil && len(files) > 0 {
			return true
		}
	}
	return false
}

// hasPassedBefore reports whether the node passed a check at an earlier start. It returns true if the file
// passed-checks exists but can't be read.
func (s *Settings) hasPassedBefore(check string) bool {
	checks, err := s.readPassedChecks()
	if err != nil || slices.Contains(checks, check) {
		return true
	}
	// Older releases did not write the file. If such a node served TLS, the server URL in its admin token begins with
	// https://. A URL from the setting server-url proves nothing, because it may belong to a proxy.
	text, err := textfile.Value(filepath.Join(s.DataDir, "admin.token"))
	if err != nil {
		return false
	}
	token, err := auth.UnverifiedClaims(text)
	return check == tlsCheckName && err == nil && s.valueSources["server-url"] == "" && strings.HasPrefix(token.ServerURL, "https://")
}

func (s *Settings) readPassedChecks() ([]string, error) {
	raw, err := os.ReadFile(filepath.Join(s.DataDir, passedChecksFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the file with passed settings checks: %w", err)
	}
	return strings.Fields(string(raw)), nil
}

// writePassedChecks adds the checks that the settings have passed to those in the data directory. It must run before the node
// writes its first admin token, by which [Settings.wasClusterMember] recognises a data directory.
func (s *Settings) writePassedChecks() error {
	if s.DataDir == "" {
		return nil
	}
	before, err := s.readPassedChecks()
	if err != nil {
		return err
	}
	all := slices.Concat(before, s.passedChecks)
	slices.Sort(all)
	if all = slices.Compact(all); len(all) == len(before) {
		return nil
	}
	if err := files.WriteAtomically(filepath.Join(s.DataDir, passedChecksFile), []byte(strings.Join(all, "\n")+"\n")); err != nil {
		return fmt.Errorf("write the file with passed settings checks: %w", err)
	}
	return nil
}
