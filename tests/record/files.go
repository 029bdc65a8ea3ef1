package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// writeFiles writes the records of the stopped cluster below root. backup is the path of its backup.
func (r *recording) writeFiles(root, version, backup string) error {
	archive, archiveErr := r.archive()
	saved, backupErr := os.ReadFile(backup)
	history, historyErr := os.ReadFile(r.cluster.Path(r.cluster.Name(0), "history", "0000000001.history"))
	if err := errors.Join(archiveErr, backupErr, historyErr); err != nil {
		return err
	}
	return errors.Join(
		createFile(filepath.Join(root, "cluster/testdata/releases", version+".tar.gz"), compress(archive)),
		createFile(filepath.Join(root, "cluster/backup/testdata", version+".backup"), saved),
		createFile(filepath.Join(root, "cluster/history/testdata", version+".history.gz"), compress(history)))
}

// archive returns a tar file with expected.json, the cluster key, the data directories and the disk of the workers.
func (r *recording) archive() ([]byte, error) {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	add := func(name string, content []byte, err error) error {
		if err == nil {
			err = w.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(content)), ModTime: r.expected.Stopped})
		}
		if err == nil {
			_, err = w.Write(content)
		}
		return err
	}
	described, err := json.MarshalIndent(r.expected, "", " ")
	if err := add("expected.json", described, err); err != nil {
		return nil, err
	}
	dir := os.DirFS(r.cluster.Dir)
	err = fs.WalkDir(dir, ".", func(name string, e fs.DirEntry, err error) error {
		isData := strings.HasPrefix(name, "node-") && !slices.Contains([]string{".token", ".pid", ".lock"}, path.Ext(name))
		switch {
		case err != nil, !isData && name != "cluster.key" && !strings.HasPrefix(name, diskName):
			return err
		case e.Type() == fs.ModeSymlink: // only people follow the link from a key's records to its folder
			return nil
		case e.IsDir():
			return w.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: 0o700, ModTime: r.expected.Stopped})
		}
		content, err := fs.ReadFile(dir, name)
		return add(name, content, err)
	})
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}

func compress(content []byte) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, _ = w.Write(content) // a buffer accepts everything
	_ = w.Close()
	return out.Bytes()
}

// createFile writes a new file. It fails if the file exists, because records never change.
func createFile(name string, content []byte) error {
	if err := os.MkdirAll(filepath.Dir(name), 0o750); err != nil {
		return err
	}
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644) //nolint:gosec // a file of the repository
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Close())
}
