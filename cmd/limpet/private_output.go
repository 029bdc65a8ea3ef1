package main

import (
	"fmt"
	"os"
	"runtime"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// restrictOutput lets only the owner access the standard output, if it is a file. Shells create files for `>` with the umask, which
// most often lets everybody read them. content names the data for the warning about a file that this process doesn't own.
func (c *client) restrictOutput(content string) {
	f, ok := c.io.out.(*os.File)
	if !ok || runtime.GOOS == "windows" {
		return
	}
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() || info.Mode().Perm()&files.OtherUsers == 0 {
		return
	}
	if err := f.Chmod(info.Mode().Perm() &^ files.OtherUsers); err != nil {
		c.warn(fmt.Sprintf("other users of this machine can read the file with the %s; run `chmod go= FILE` as its owner", content))
	}
}
