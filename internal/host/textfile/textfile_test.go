package textfile_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/host/textfile"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func write(t *testing.T, raw []byte) (file string) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestAllFormsOfAFileHaveTheSameText(t *testing.T) {
	for _, want := range []string{"a", "key: value\n\n# Schlüssel 鍵 🔑\nlist: [1, 2]", `{"text": "\r\n"}`} {
		for form, raw := range testkit.TextForms(want) {
			file := write(t, raw)
			value, err := textfile.Value(file)
			if err != nil || value != want {
				t.Errorf("%s: Value returns %q, %v; want %q", form, value, err, want)
			}
			text, err := textfile.Text(file)
			if err != nil || strings.TrimSpace(text) != want {
				t.Errorf("%s: Text returns %q, %v; want %q", form, text, err, want)
			}
		}
	}
}

func TestJoinedFilesHaveNoMarkBetweenThem(t *testing.T) {
	if got, err := textfile.Decode([]byte("\ufeffa\r\n\ufeffb\r\n")); err != nil || got != "a\nb" {
		t.Errorf("returns %q, %v; want a and b in two lines", got, err)
	}
}

func TestFilesWithoutTextAreRefused(t *testing.T) {
	for name, c := range map[string]struct {
		file string
		want string
		is   error
	}{
		"no file":             {filepath.Join(t.TempDir(), "file"), "no such file", fs.ErrNotExist},
		"a directory":         {t.TempDir(), "is a directory", nil},
		"an empty file":       {write(t, nil), "the file is empty", textfile.ErrEmpty},
		"white space":         {write(t, []byte(" \r\n\t")), "the file is empty", textfile.ErrEmpty},
		"a mark alone":        {write(t, []byte("\ufeff")), "the file is empty", textfile.ErrEmpty},
		"Latin-1":             {write(t, []byte("a\nJ\xfcrg\n")), "line 2 is not UTF-8 text; save the file as UTF-8", nil},
		"UTF-16 after UTF-8":  {write(t, []byte("abc\nd\x00e\x00\n\x00")), "line 2 is not UTF-8 text", nil},
		"a program":           {write(t, []byte("\x7fELF\x02\x01\x01\x00\x00")), "line 1 is not UTF-8 text", nil},
		"half a UTF-16 block": {write(t, []byte("\xff\xfe\x00")), "", nil},
	} {
		value, err := textfile.Value(c.file)
		lacksError, hasOtherText := err == nil && c.want != "", err != nil && !strings.Contains(err.Error(), c.want)
		if isOtherError := c.is != nil && !errors.Is(err, c.is); lacksError || hasOtherText || isOtherError {
			t.Errorf("%s: returns %q, %v; want %q", name, value, err, c.want)
		}
	}
}
