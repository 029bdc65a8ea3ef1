//go:build unix

package main

import "syscall"

// errAddressInUse is returned for a port that another process uses.
const errAddressInUse = syscall.EADDRINUSE
