//go:build !unix

package tunnel

import "io"

// newSocketReadFunc returns nil, because only Unix can try a read without blocking.
func newSocketReadFunc(io.Reader) readFunc { return nil }
