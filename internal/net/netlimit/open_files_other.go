//go:build !unix

package netlimit

// maxOpenFiles returns a number of open files that every system allows.
func maxOpenFiles() int { return 8192 }
