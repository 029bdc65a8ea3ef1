package server

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/transport/auth"
)

// LabFlags contains the hidden flags with which the fault lab and `limpet dev` start a node.
type LabFlags struct {
	clockOffsetFile, diskFaultsFile, journalDir string
	snapshotEntries                             uint64
	keyRetryTime, parkAfter                     time.Duration
	// devClusterDir is the directory of the development cluster that the node is part of. It is empty for other nodes.
	devClusterDir string
}

// Bind defines the flags.
func (l *LabFlags) Bind(f *pflag.FlagSet) {
	f.StringVar(&l.clockOffsetFile, "lab-clock-offset", "", "file with a duration that is added to this node's wall clock")
	f.StringVar(&l.diskFaultsFile, "lab-disk-faults", "", "file with the faults for writes to the log")
	f.StringVar(&l.journalDir, "lab-journal", "", "directory for a journal of the applied log entries")
	f.Uint64Var(&l.snapshotEntries, "lab-snapshot-entries", 0, "number of log entries between two snapshots, and to keep after one")
	f.DurationVar(&l.keyRetryTime, "lab-key-patience", 2*time.Minute, "time for which a new node retries hosts that refuse its cluster key")
	f.DurationVar(&l.parkAfter, "lab-park-after", 0, "time after which an unused stored key leaves the memory")
	f.StringVar(&l.devClusterDir, "lab-cluster", "", "directory of the node's development cluster; admins can stop its processes from the dashboard")
	for _, name := range []string{"lab-clock-offset", "lab-disk-faults", "lab-journal", "lab-snapshot-entries", "lab-key-patience", "lab-park-after", "lab-cluster"} {
		if err := f.MarkHidden(name); err != nil {
			panic(err)
		}
	}
}

// devKeyFileName is the name of a file with a [devKey]. One such file is in the directory of the user's settings, and each
// development cluster has a copy in its own directory.
const devKeyFileName = "dev-key.json"

// devKey contains the ID of the first tenant and the key that signs tokens. All development clusters of a user share
// them, so a token stays valid when its cluster is deleted and another one starts.
type devKey struct {
	Tenant  string `json:"tenant_id"`
	ID      string `json:"key_id"`
	Private []byte `json:"private_key"` // PKCS #8
}

// ShareDevKey copies the key that signs the tokens of the user's development clusters to dir, the directory of one of
// them. The first leader of this cluster reads it there. If the user has no key yet, ShareDevKey creates one.
func ShareDevKey(dir string) error {
	settings, err := os.UserConfigDir()
	if err != nil {
		return err
	}
	file := filepath.Join(settings, "limpet", devKeyFileName)
	key, err := readDevKey(file)
	if errors.Is(err, os.ErrNotExist) {
		key, err = createDevKey(file)
	}
	if err != nil {
		return err
	}
	return key.write(filepath.Join(dir, devKeyFileName))
}

func createDevKey(file string) (*devKey, error) {
	key, err := auth.NewKey(nil)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return nil, fmt.Errorf("create the directory of %s: %w", file, err)
	}
	k := &devKey{Tenant: uuid.NewString(), ID: key.GetId(), Private: key.GetPrivate()}
	return k, k.write(file)
}

func readDevKey(file string) (*devKey, error) {
	raw, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read the key of development clusters: %w", err)
	}
	k := &devKey{}
	if err := json.Unmarshal(raw, k); err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return k, nil
}

func (k *devKey) write(file string) error {
	raw, err := json.Marshal(k) //nolint:gosec // the file is for this user only
	if err != nil {
		return fmt.Errorf("encode the key of development clusters: %w", err)
	}
	if err := files.WriteAtomically(file, raw); err != nil {
		return fmt.Errorf("write the key of development clusters: %w", err)
	}
	return nil
}
