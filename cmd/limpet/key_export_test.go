package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/storedjson"
)

// writeLog records the text of each write.
type writeLog []string

func (w *writeLog) Write(p []byte) (int, error) {
	*w = append(*w, string(p))
	return len(p), nil
}

func TestStoredKeysSurviveImportBackupAndRestore(t *testing.T) {
	t.Parallel()
	d := startTestCluster(t, 1)
	flags := []string{"--addr", d.GRPC(0), "--token-file", d.Path("node-1", "admin.token")}
	want := func(code int, text, stdin string, args ...string) string {
		t.Helper()
		var out, errs strings.Builder
		got := run(t.Context(), append(args, flags...), stdio{strings.NewReader(stdin), &out, &errs})
		if (code >= 0 && got != code) || !strings.Contains(out.String()+errs.String(), text) {
			t.Fatalf("%v: got the exit code %d and %.300s%s, want %d and %q", args, got, &out, &errs, code, text)
		}
		return out.String()
	}
	date := time.Now().AddDate(1, 0, 0).UTC().Format("2006-01-02T15:04:05.000Z")
	var lines []string
	for i := range 1002 {
		lines = append(lines, fmt.Sprintf(`{"class":"chat","key":"%04d","state":{"n":%[1]d},"timers":[{"name":"t","method":"say","due":%q}]}`, i, date))
	}
	all := strings.Join(lines, "\n") + "\n"

	// The second batch meets a key that exists.
	want(exitOK, "imported 1 key", lines[1001], "key", "import")
	want(exitConflict, "1000 key(s) were imported, up to line 1000; to continue, repeat the command with --from-line 1001", all, "key", "import")
	want(exitOK, "imported 2 key", "\ufeff"+strings.Join(lines, "\r\n"), "key", "import", "-", "--from-line", "1001", "--replace")

	var writes writeLog
	run(t.Context(), append([]string{"key", "export", "chat/000"}, flags...), stdio{strings.NewReader(""), &writes, &strings.Builder{}})
	for i := 1; i < len(writes); i++ {
		want(exitUsage, "incomplete", strings.Join(writes[:i], ""), "key", "import", "--replace")
	}
	if len(writes) != 11 {
		t.Errorf("got %d writes for 10 keys", len(writes))
	}

	const anyCode = -1 // the disk of the machine can cause findings too
	want(anyCode, "knows of no backup", "", "check")
	file := filepath.Join(t.TempDir(), "backup")
	want(exitOK, "", "", "snapshot", "save", file)
	if out := want(anyCode, "LIMPET", "", "check"); strings.Contains(out, "backup") {
		t.Errorf("after a backup: %s", out)
	}
	want(exitOK, "stored keys: 1002, with 1002 timers", "", "snapshot", "inspect", file)
	want(exitOK, "deleted 1000 key", "", "key", "delete", "--all", "chat/0", "--yes")
	want(exitConflict, "2 stored keys", "", "snapshot", "restore", file)
	want(exitOK, " stored keys, ", "", "snapshot", "restore", file, "--yes")
	if got := want(exitOK, "exported 1002 key", "", "key", "export", "chat"); got != all {
		t.Errorf("the export differs from the import: %.300s", got)
	}

	want(exitOK, "imported 1 key", strings.TrimSuffix(storedjson.ExampleLine, "}")+`,"expires":"`+date+`"}`, "key", "import")
	want(exitOK, date[:len("2006-01-02T15:04")], "", "key", "export", "chat/17")
	want(exitUsage, "FILE", "", "key", "import", os.DevNull+"/none")
}

func TestImportNamesTheLineAndTheField(t *testing.T) {
	t.Parallel()
	const start = `{"class":"c","key":"k",`
	for line, want := range map[string]string{
		`[1]`:                                                         "must be a JSON object",
		`class,key`:                                                   "not JSON",
		`{"key":"k","state":{}}`:                                      "class is missing",
		`{"class":"c","key":1.5}`:                                     "key",
		`{"class":"c","key":"\ud800"}`:                                "valid Unicode",
		start + `"state":null}`:                                       "state is missing",
		start + `"state":"{}"}`:                                       "without quotes",
		start + `"state":{},"key":"j"}`:                               "key occurs twice",
		start + `"state":{"a":1,"a":2}}`:                              "only once",
		start + `"state":{"a":"` + "\xff\"}}":                         "not UTF-8",
		start + `"state":{},"expires":"2030-01-31 12:00:00"}`:         "zone",
		start + `"timers":[{"name":"t","method":"m"}]}`:               "timers[0].due is missing",
		start + `"state":{"a":"` + strings.Repeat("x", 1<<20) + `"}}`: "exceeds the limit",
		storedjson.ExampleLine:                                        "occurs in line 1 too",
	} {
		var errs strings.Builder
		code := run(t.Context(), []string{"key", "import"}, stdio{strings.NewReader(storedjson.ExampleLine + "\r\r\n" + line), &errs, &errs})
		if got := errs.String(); code != exitUsage || !strings.Contains(got, "line 3") || !strings.Contains(got, want) {
			t.Errorf("%.80s: got the exit code %d and %s, want %q", line, code, got, want)
		}
	}
}

func TestRepeatedKeyIsFoundAmongMoreKeysThanStayInMemory(t *testing.T) {
	t.Parallel()
	var r repeatFinder
	defer r.close()
	const keys = 300_000
	add := func(key, line int) {
		if err := r.add(fmt.Sprint(key), line); err != nil {
			t.Fatal(err)
		}
	}
	for line := 1; line <= keys; line++ {
		add(line, line)
	}
	if line, _, err := r.first(); line != 0 || err != nil || r.size < keys*keyRecordBytes/2 {
		t.Errorf("different keys: got line %d, %v, and a file with %d bytes", line, err, r.size)
	}
	for i, key := range []int{7, keys, 7, 1, 200_000} {
		add(key, keys+1+i)
	}
	if line, earlier, err := r.first(); line != keys+1 || earlier != 7 || err != nil {
		t.Errorf("got lines %d and %d, %v", line, earlier, err)
	}
}

func TestCheckWarnsAboutOldBackupOfStoredState(t *testing.T) {
	t.Parallel()
	now := time.Date(2030, 1, 20, 0, 0, 0, 0, time.UTC)
	for days, want := range map[int]int{7: 0, 9: 1} {
		st := &limpetv1.GetClusterStatusResponse{StoredKeys: 1, BackupMs: now.AddDate(0, 0, -days).UnixMilli()}
		if got := checkBackup(st, now); len(got) != want {
			t.Errorf("a backup from %d days ago: got %v, want %d findings", days, got, want)
		}
	}
}
