package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
)

// writeLog records the text of each write.
type writeLog []string

func (w *writeLog) Write(p []byte) (int, error) {
	*w = append(*w, string(p))
	return len(p), nil
}

// startKeyCommands starts a node. want runs a command there, checks its exit code and a part of its output, and returns the output.
func startKeyCommands(t *testing.T, env ...string) (flags []string, want func(code int, text, stdin string, args ...string) string) {
	t.Helper()
	d := startTestCluster(t, 1, env...)
	flags = []string{"--addr", d.GRPC(0), "--token-file", d.Path("node-1", "admin.token")}
	return flags, func(code int, text, stdin string, args ...string) string {
		t.Helper()
		var out, errs strings.Builder
		got := run(t.Context(), append(args, flags...), stdio{strings.NewReader(stdin), &out, &errs})
		if (code >= 0 && got != code) || !strings.Contains(out.String()+errs.String(), text) {
			t.Fatalf("%v: got the exit code %d and %.300s%s, want %d and %q", args, got, &out, &errs, code, text)
		}
		return out.String()
	}
}

func TestStoredKeysSurviveImportBackupAndRestore(t *testing.T) {
	t.Parallel()
	flags, want := startKeyCommands(t)
	date := time.Now().AddDate(1, 0, 0).UTC().Format("2006-01-02T15:04:05.000Z")
	var lines []string
	for i := range 1002 {
		lines = append(lines, fmt.Sprintf(`{"class":"chat","key":"%04d","state":{"n":%[1]d},"timers":[{"name":"t","method":"say","due":%q}]}`, i, date))
	}
	all := strings.Join(lines, "\n") + "\n"

	// The second batch meets a key that exists.
	want(exitOK, "imported 1 key", lines[1001], "key", "import")
	want(exitConflict, "1000 key(s) were imported, up to line 1000; to continue, repeat the command with --from-line 1001", all, "key", "import")
	want(exitOK, "imported 2 key", "\ufeff"+strings.Join(lines, "\r\n"), "key", "import", "-", "--from-line", "1001", "--replace", "--force")

	var writes writeLog
	run(t.Context(), append([]string{"key", "export", "chat", "--prefix", "000"}, flags...), stdio{strings.NewReader(""), &writes, &strings.Builder{}})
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
	want(exitOK, "deleted 1000 key", "", "key", "delete", "--all", "chat", "--prefix", "0", "--yes")
	want(exitConflict, "2 stored keys", "", "snapshot", "restore", file)
	want(exitOK, " stored keys, ", "", "snapshot", "restore", file, "--yes")
	if got := want(exitOK, "exported 1002 key", "", "key", "export", "chat"); withoutRevisions(got) != all {
		t.Errorf("the export differs from the import: %.300s", got)
	}

	want(exitOK, "imported 1 key", strings.TrimSuffix(storedjson.ExampleLine, "}")+`,"expires":"`+date+`"}`, "key", "import")
	want(exitOK, date[:len("2006-01-02T15:04")], "", "key", "export", "chat/17")
	want(exitUsage, "FILE", "", "key", "import", os.DevNull+"/none")
}

// writerWithHook calls hook before its first write.
type writerWithHook struct {
	strings.Builder

	hook func()
}

func (w *writerWithHook) WriteString(text string) (int, error) {
	if w.Len() == 0 {
		w.hook()
	}
	return w.Builder.WriteString(text)
}

func TestLongListsSurviveExportImportAndRestore(t *testing.T) {
	t.Parallel()
	flags, want := startKeyCommands(t)
	lines := []string{storedjson.ExampleLine, storedjson.ExampleItemsLine, `{"class":"chat","key":"long","lists":{"other":[18446744073709551617,"<b>\u001b","no","\ud83d\ude00\\ud83d"]}}`}
	for i := range 1500 {
		lines = append(lines, fmt.Sprintf(`{"class":"chat","key":"long","list":"l","items":["%d-%s"]}`, i, strings.Repeat("x", 500)))
	}
	const awkward = "\"\x7f\u202e" + `\\u007f` // an export escapes the two characters
	largest := awkward + strings.Repeat("x", limpetv1.MaxCallItemBytes-len(awkward)-1) + `"`
	lines = append(lines, `{"class":"chat","key":"max","state":{"n":1},"lists":{"l":[`+largest+`,1]}}`, `{"class":"chat","key":"next","state":{}}`)
	want(exitOK, "imported 4 key", strings.Join(lines, "\r\n"), "key", "import")
	exported := want(exitOK, `"messages":{"length":2,"items":["one","two"]}`, "", "key", "export", "chat")

	want(exitOK, "1500", "", "key", "get", "chat/long")
	want(exitOK, `1499      "1499-x`, "", "key", "get", "chat/long", "--list", "l")
	want(exitOK, "for later ones, use --start 702", "", "key", "get", "chat/long", "--list", "l", "--start", "700", "--limit", "2")
	want(exitOK, "2 of 2 item", "", "key", "get", "chat/max", "--list", "l")
	want(exitOK, "18446744073709551617,", "", "key", "get", "chat/long", "--list", "other", "-o", "json")
	want(exitOK, `"<b>\u001b"`, "", "key", "get", "chat/long", "--list", "other")
	want(exitOK, `- "no"`, "", "key", "get", "chat/long", "--list", "other", "-o", "yaml")
	want(exitOK, "\n\"no\"\n", "", "key", "get", "chat/long", "--list", "other", "-o", "jsonl")
	want(exitNotFound, "other", "", "key", "get", "chat/long", "--list", "othre")
	want(exitUsage, "--list", "", "key", "get", "chat/long", "--start", "1")

	file := filepath.Join(t.TempDir(), "backup")
	want(exitOK, "", "", "snapshot", "save", file)
	wantSameExport := func(after string) {
		t.Helper()
		if got := want(exitOK, "exported 4 key", "", "key", "export", "chat"); withoutRevisions(got) != withoutRevisions(exported) {
			t.Errorf("after %s, the export has %d bytes instead of %d", after, len(got), len(exported))
		}
	}
	want(exitOK, "deleted 1 key", "", "key", "delete", "chat/17", "--yes")
	want(exitConflict, "1 key(s) were imported, up to line 1; to continue, repeat the command with --from-line 2", exported, "key", "import")
	want(exitOK, "imported 3 key", exported, "key", "import", "--replace", "--from-line", "2")
	wantSameExport("an import")
	const replaced = `{"class":"chat","key":"long","list":"l","start":0,"items":["new"]}`
	during := &writerWithHook{hook: func() {
		want(exitOK, "imported 1 key", `{"class":"chat","key":"long","state":{}}`+"\n"+replaced, "key", "import", "--replace", "--force")
		want(exitOK, "deleted 1 key", "", "key", "delete", "chat/max", "--yes")
	}}
	code := run(t.Context(), append([]string{"key", "export", "chat"}, flags...), stdio{strings.NewReader(""), during, &strings.Builder{}})
	if got := strings.Split(strings.TrimSpace(during.String()), "\n"); code != exitOK || len(got) != 4 || got[2] != replaced {
		t.Errorf("with keys that change during the export: got the exit code %d and %.200q", code, got)
	}
	want(exitOK, "deleted 3 key", "", "key", "delete", "--all", "chat", "--yes")
	want(exitOK, "", "", "snapshot", "restore", file, "--yes")
	wantSameExport("a restore")
}

func TestImportNamesTheLineAndTheField(t *testing.T) {
	t.Parallel()
	const start = `{"class":"c","key":"k",`
	for line, want := range map[string]string{
		`[1]`:                                                           "must be a JSON object",
		`class,key`:                                                     "not JSON",
		`{"key":"k","state":{}}`:                                        "class is missing",
		`{"class":"c","key":1.5}`:                                       "key",
		`{"class":"c","key":"\ud800"}`:                                  "valid Unicode",
		start + `"state":null}`:                                         "state is missing",
		start + `"state":"{}"}`:                                         "without quotes",
		start + `"state":{},"key":"j"}`:                                 "key occurs twice",
		start + `"state":{"a":1,"a":2}}`:                                "only once",
		start + `"state":{"a":"` + "\xff\"}}":                           "not UTF-8",
		start + `"state":{},"expires":"2030-01-31 12:00:00"}`:           "zone",
		start + `"timers":[{"name":"t","method":"m"}]}`:                 "timers[0].due is missing",
		start + `"state":{"a":"` + strings.Repeat("x", 1<<20) + `"}}`:   "exceeds the limit",
		start + `"lists":{"l":[1,"\ud83d"]}}`:                           "lists.l[1]",
		start + `"list":{}}`:                                            "did you mean lists",
		start + `"lists":[]}`:                                           "must be a JSON object",
		start + `"lists":{"l":"[]"}}`:                                   "must be a JSON array",
		start + `"lists":{"":[1]}}`:                                     "empty name",
		start + `"lists":{"l":[],"l":[]}}`:                              "only once",
		start + `"lists":{"l":{"length":2,"items":[1]}}}`:               "the file has 1 of its items",
		start + `"lists":{"l":["` + strings.Repeat("x", 3<<20) + `"]}}`: "the limit for an item",
		start + `"list":"l","items":[1]}`:                               "must have begun",
		start + `"list":"l","items":[1],"state":{}}`:                    "the line before it",
		start + `"list":"l"}`:                                           "items is missing",
		`{"class":"chat","key":17,"list":"l","start":1,"items":[]}`:     "must be 0",
		storedjson.ExampleLine:                                          "occurs in line 1 too",
	} {
		var errs strings.Builder
		code := run(t.Context(), []string{"key", "import"}, stdio{strings.NewReader(storedjson.ExampleLine + "\r\r\n" + line), &errs, &errs})
		if got := errs.String(); code != exitUsage || !strings.Contains(got, "line 3") || !strings.Contains(got, want) {
			t.Errorf("%.80s: got the exit code %d and %s, want %q", line, code, got, want)
		}
	}
}

// The command parses lines before their turn. That must not change which error comes first, or which keys are stored.
func TestImportStopsAtTheFirstProblem(t *testing.T) {
	t.Parallel()
	_, want := startKeyCommands(t)
	var lines []string
	for i := range 20 { // a batch has room for two
		lines = append(lines, fmt.Sprintf(`{"class":"chat","key":"%02d", "state": {"text":"%s"}}`, i+1, strings.Repeat("x", importBatchBytes*2/5)))
	}
	const withoutName = `{"class":"chat","key":"k","state":{"":1}}`
	want(exitUsage, "line 21: state", strings.Join(append(lines, withoutName, "{"), "\n"), "key", "import")
	want(exitUsage, "line 21: key", strings.Join(append(lines, lines[3], "{"), "\n"), "key", "import")

	want(exitOK, "imported 1 key", lines[5], "key", "import")
	want(exitConflict, "4 key(s) were imported, up to line 4;", strings.Join(lines, "\n"), "key", "import")
	want(exitOK, "exported 5 key", "", "key", "export", "chat")

	// The largest state fits into one call with the most items that need no upload.
	items := strings.Repeat("1,", maxInlineItemBytes-1) + "1"
	text := strings.Repeat("x", limpetv1.MaxStoredKeyBytes-100)
	want(exitOK, "imported 1 key", `{"class":"chat","key":"full","state":{"text":"`+text+`"},"lists":{"l":[`+items+`]}}`, "key", "import")
}

func TestImportFitsIntoSmallMessages(t *testing.T) {
	t.Parallel()
	_, want := startKeyCommands(t, "LIMPET_MAX_MESSAGE=400000")
	var lines []string
	for i := range 50 {
		lines = append(lines, fmt.Sprintf(`{"class":"chat","key":"%02d","state":{"text":"%s"}}`, i, strings.Repeat("x", 20_000)))
	}
	lines = append(lines, `{"class":"chat","key":"long","lists":{"l":[`+strings.Repeat(`"some words",`, 80_000)+`"end"]}}`)
	want(exitOK, "imported 51 key", strings.Join(lines, "\n"), "key", "import")
}

func TestInterruptedImportReadsNoFurtherLine(t *testing.T) {
	t.Parallel()
	file, err := createUnnamedFile()
	if err != nil {
		t.Fatal(err)
	}
	defer closeUnnamedFile(file)
	if _, err = file.WriteString(strings.Repeat(storedjson.ExampleLine+"\n", 4*importBatchBytes/len(storedjson.ExampleLine))); err != nil {
		t.Fatal(err)
	}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	last := 0
	err = (&keyImport{client: &client{}, file: file, firstLine: 7}).read(ctx, func(number int, _ storedjson.Line) error {
		last = number
		interrupt()
		return nil
	})
	if !errors.Is(err, errInterrupted) || last != 7 {
		t.Errorf("got %v after line %d", err, last)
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

func TestUnconfirmedBatchNamesBothLinesToContinueFrom(t *testing.T) {
	t.Parallel()
	progress := importProgress{imported: 10, batch: make([]*limpetv1.ImportedKey, 5), firstLine: 11, lastLine: 15}
	cause := &exitError{code: exitUnavailable, err: errors.New("no answer")}
	err := progress.explain(cause)
	if exitCodeOf(err) != exitUnavailable || !strings.HasPrefix(err.Error(), cause.Error()) {
		t.Errorf("got %q with the exit code %d, want the cause first, and its code", err, exitCodeOf(err))
	}
	for _, part := range []string{"up to line 10,", "lines 11 to 15 ", "with --from-line 11;", "use --from-line 16 "} {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("%q lacks %q", err, part)
		}
	}
}
