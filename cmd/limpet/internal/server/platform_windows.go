package server

import (
	"errors"

	"golang.org/x/sys/windows"

	"github.com/limpet-dev/limpet/cluster"
)

// ErrAddressInUse is returned for a port that another process uses.
const ErrAddressInUse = windows.WSAEADDRINUSE

func (l *LabFlags) apply(*cluster.Config) error {
	if l.clockOffsetFile != "" || l.diskFaultsFile != "" || l.journalDir != "" || l.snapshotEntries > 0 || l.parkAfter > 0 {
		return errors.New("the flags of the fault lab are not supported on Windows")
	}
	return nil
}
