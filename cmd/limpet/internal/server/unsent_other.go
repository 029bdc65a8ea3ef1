//go:build !linux

package server

import (
	"errors"
	"net"
)

func limitUnsentBytes(*net.TCPConn, int) error { return errors.ErrUnsupported }
