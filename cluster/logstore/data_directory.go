package logstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/files"
)

// claimDirectory writes the node's name into a new data directory. It refuses a directory that belongs to another node,
// because two nodes with the same log could both vote in one election.
func claimDirectory(path, name string) error {
	b, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return writeNodeName(path, name)
	case err != nil:
		return fmt.Errorf("read node name: %w", err)
	}
	got := strings.TrimSpace(string(b))
	if _, err := os.Lstat(filepath.Join(filepath.Dir(path), logFile)); got == "" && errors.Is(err, fs.ErrNotExist) {
		return writeNodeName(path, name) // the first start failed on a full disk and stored nothing
	}
	if got == "" || len(got) > maxNameLength || strings.ContainsFunc(got, func(r rune) bool { return r <= ' ' || r == utf8.RuneError }) {
		return clusterapi.Mark(fmt.Errorf("file %q is damaged: it must contain the name of a node. If this is the directory of node %q, write that name into the file; otherwise, give this node its own directory",
			path, name), ErrDirectory)
	}
	if got != name {
		return clusterapi.Mark(fmt.Errorf("data directory %q belongs to node %q, not %q: start this node as %q, or give it its own directory",
			filepath.Dir(path), got, name, got), ErrDirectory)
	}
	return nil
}

// Home returns the directory that contains the data of a node whose data directory is set to dir. It is a subdirectory
// if dir is a volume that other users can access.
func Home(dir string) string { return files.PrivateHome(dir, nameFile) }

// Owner returns the name of the node that the data directory belongs to. It returns an error if the directory contains
// no node, and creates nothing.
func Owner(dir string) (string, error) {
	b, err := os.ReadFile(filepath.Join(dir, nameFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("%q is %w: the file %s is missing", dir, ErrNoDataDirectory, nameFile)
	}
	if err != nil {
		return "", fmt.Errorf("read node name: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

func writeNodeName(path, name string) error {
	if err := files.WriteAtomically(path, []byte(name+"\n")); err != nil {
		return fmt.Errorf("write node name: %w", err)
	}
	return nil
}
