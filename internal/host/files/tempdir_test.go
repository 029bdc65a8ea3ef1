package files

import (
	"path/filepath"
	"testing"
)

func TestFirstWritableDirectoryIsUsed(t *testing.T) {
	writable, missing := t.TempDir(), filepath.Join(t.TempDir(), "missing")
	for _, c := range []struct {
		dirs []string
		want string
	}{
		{[]string{writable, missing}, writable},
		{[]string{missing, "", writable}, writable},
		{[]string{missing, "/proc/self"}, missing},
	} {
		if got := firstWritable(c.dirs...); got != c.want {
			t.Errorf("%q: got %s, want %s", c.dirs, got, c.want)
		}
	}
}
