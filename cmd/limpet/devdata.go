package main

import (
	"fmt"
	"path/filepath"

	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/host/files"
)

const devDataHelp = `The cluster keeps its data for the next start, in .limpet-dev in the current folder. The folders of keys are outside the
project, in ~/limpet-dev. If the home directory is in the project, in a Git checkout or in a hidden directory, they are in
/var/tmp. --fresh deletes both, and starts empty.`

// isTemporary reports whether the cluster has a directory of its own, which is deleted at the end.
func (d *devCommand) isTemporary() bool { return d.checkRuns && !d.hasDataDir }

// isInProject reports whether the cluster is in the default directory, where commands and libraries find it.
func (d *devCommand) isInProject() bool {
	dir, err := filepath.Abs(devcluster.DefaultDir)
	return err == nil && dir == d.cluster.Dir
}

// freshCommand returns the command that starts this cluster empty.
func (d *devCommand) freshCommand() string {
	return programName() + " dev --fresh" + d.dataDirFlag()
}

// openData locks and prepares the directory and the disk of the cluster. The caller must call closeData after the nodes have stopped.
func (d *devCommand) openData() (notes []string, closeData func(), err error) {
	unlock, err := d.cluster.Lock()
	if err != nil {
		return nil, nil, err
	}
	if notes, err = d.prepareData(); err != nil {
		_ = unlock()
		return nil, nil, err
	}
	return notes, func() {
		if d.isInProject() {
			d.reportCleanup(d.cluster.RemoveSessionFiles())
		}
		d.reportCleanup(d.cluster.ReleaseUnusedDisk())
		d.reportCleanup(unlock())
	}, nil
}

func (d *devCommand) reportCleanup(err error) {
	if err != nil {
		_, _ = fmt.Fprintf(d.io.err, "could not clean up: %v\n", err)
	}
}

func (d *devCommand) prepareData() (notes []string, err error) {
	c := &d.cluster
	if d.isFresh {
		if err := c.Clear(); err != nil {
			return nil, err
		}
	}
	if earlier, err := devcluster.Load(c.Dir); err == nil { // Prepare reports a damaged description
		d.hasEarlierData = true
		if !d.hasNodes {
			c.Nodes = earlier.Nodes
		}
	}
	if d.isInProject() && !d.hasDataDir {
		c.Project = filepath.Dir(c.Dir)
	}
	c.Balanced, c.Browsers = c.Nodes > 1, true
	if notes, err = c.Prepare(d.hasBasePort); err != nil {
		return nil, err
	}
	if d.isInProject() { // the directory has secrets
		if err := files.WriteAtomically(c.Path(".gitignore"), []byte("*\n")); err != nil {
			return nil, fmt.Errorf("hide the data directory from Git: %w", err)
		}
	}
	if !d.hasEarlierData {
		return notes, nil
	}
	return notes, c.RemoveSessionFiles()
}
