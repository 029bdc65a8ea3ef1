package files

import "errors"

// ErrLocked is returned by [Lock] if another process has locked the file.
var ErrLocked = errors.New("another process has the lock")
