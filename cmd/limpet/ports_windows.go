package main

import "golang.org/x/sys/windows"

// errAddressInUse is returned for a port that another process uses.
const errAddressInUse = windows.WSAEADDRINUSE
