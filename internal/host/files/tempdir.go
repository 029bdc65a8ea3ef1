package files

import (
	"os"
	"slices"
)

// DataDir is the default data directory of a node. In the container image, it is a volume.
const DataDir = "/var/lib/limpet"

// TempDir returns the first directory in which this process can create files: the system's directory
// for temporary files, /var/tmp, the data directory of the node on this machine, or the current
// directory. If all of them are read-only, it returns the system's directory, so that errors
// contain its name.
func TempDir() string {
	return firstWritable(os.TempDir(), "/var/tmp", os.Getenv("LIMPET_DATA_DIR"), DataDir, ".")
}

// firstWritable returns the first directory in which this process can create files. If there is none, it
// returns the first argument.
func firstWritable(dirs ...string) string {
	at := slices.IndexFunc(dirs, func(dir string) bool {
		if dir == "" {
			return false
		}
		f, err := os.CreateTemp(dir, "limpet-*")
		if err != nil {
			return false
		}
		_ = f.Close()
		return os.Remove(f.Name()) == nil
	})
	return dirs[max(at, 0)]
}
