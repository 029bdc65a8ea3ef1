//go:build !unix

package files

// Lock does nothing on this system.
func Lock(string) (unlock func() error, err error) {
	return func() error { return nil }, nil
}
