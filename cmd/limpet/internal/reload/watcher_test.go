package reload

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// write makes each file longer, so that it differs even if the clock has not advanced.
func write(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		old, _ := os.ReadFile(path) // empty for a new file
		must(t, os.WriteFile(path, append(old, 'x'), 0o600))
	}
}

// watch returns a watcher of the current folder, and the list of its messages.
func watch(t *testing.T, watched, ignored, command string) (*watcher, *[]string) {
	t.Helper()
	files, err := NewFiles(strings.Fields(watched), strings.Fields(ignored), strings.Fields(command), "data")
	must(t, err)
	var said []string
	return newWatcher(files, func(format string, args ...any) { said = append(said, fmt.Sprintf(format, args...)) }), &said
}

func wantChanges(t *testing.T, w *watcher, want string) {
	t.Helper()
	if got := filepath.ToSlash(strings.Join(w.changes(), " ")); got != want {
		t.Errorf("got the changes %q, want %q", got, want)
	}
}

func TestOnlySelectedFilesCount(t *testing.T) {
	const all = `chat.py .env lib/a.ts lib/p.yaml prompts/a.txt gen/b.go dist/worker.js worker app.db app.log state.json
		.chat.py.swp .#chat.py chat.py~ #chat.py# chat.py___jb_tmp___ prompts/.a.txt .git/hook.py .venv/a.py env3/pyvenv.cfg env3/a.py
		node_modules/a/a.js lib/__pycache__/a.py data/a.py`
	for _, c := range []struct{ watched, ignored, command, want string }{
		{".", "", "python chat.py --db app.db", ".env chat.py gen/b.go lib/a.ts"},
		{".", "gen/ *.ts .env", "python", "chat.py"},
		{".", ".* lib/a.ts", "python", "chat.py gen/b.go"},
		{".", "$PWD/gen $PWD/lib/*.ts", "python", ".env chat.py"},
		{"lib", "", "node dist/worker.js", "dist/worker.js lib/a.ts"},
		{"dist state.json", "", "./worker", "dist/worker.js state.json worker"},
		{"*.yaml prompts/*.txt", "", "python", "lib/p.yaml prompts/a.txt"},
	} {
		t.Run(c.watched+" "+c.ignored, func(t *testing.T) {
			t.Chdir(t.TempDir())
			write(t, strings.Fields(all)...)
			w, _ := watch(t, c.watched, os.ExpandEnv(c.ignored), c.command)
			wantChanges(t, w, "")
			write(t, strings.Fields(all)...)
			wantChanges(t, w, c.want)
		})
	}
}

func TestRenamesNewFoldersAndDeletionsCount(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, "chat.py", "chat.tmp", "chat.tmp", "__pycache__/chat.cpython-311.pyc", "__pycache__/chats.cpython-311.pyc")
	w, _ := watch(t, ".", "", "")
	must(t, os.Rename("chat.tmp", "chat.py"))
	wantChanges(t, w, "chat.py")
	if left, _ := filepath.Glob("__pycache__/*"); len(left) != 1 || !strings.Contains(left[0], "chats") {
		t.Errorf("got the compiled files %v, want only that of chats.py", left)
	}
	write(t, "a/b/new.py")
	wantChanges(t, w, "a/b/new.py")
	must(t, os.RemoveAll("a"))
	wantChanges(t, w, "a/b/new.py")
	wantChanges(t, w, "")
}

func TestHugeFolderIsLeftOutWithoutARestart(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, "chat.py", "photos/sort.py", "photos/a")
	w, said := watch(t, ".", "", "")
	for i := range maxEntriesPerFolder {
		must(t, os.Link("photos/a", fmt.Sprint("photos/", i)))
	}
	wantChanges(t, w, "")
	write(t, "chat.py")
	wantChanges(t, w, "chat.py")
	if len(*said) != 1 || !strings.Contains((*said)[0], "photos") {
		t.Errorf("got the messages %q, want one about the folder", *said)
	}
}

func TestSourceThatEachStartWritesCausesNoLoop(t *testing.T) {
	t.Chdir(t.TempDir())
	w, said := watch(t, ".", "", "")
	writeAt := func(path string, at time.Time) {
		write(t, path)
		must(t, os.Chtimes(path, at, at))
	}
	for _, want := range []string{"chat.js", "chat.js", "", ""} {
		w.beginStart()
		writeAt("chat.js", w.startBegan)
		wantChanges(t, w, want)
	}
	if len(*said) == 0 {
		t.Error("got no message about the ignored file")
	}
	writeAt("chat.ts", w.startBegan)
	wantChanges(t, w, "chat.ts")
	w.endStart()
	writeAt("chat.js", w.startEnded.Add(time.Second))
	wantChanges(t, w, "chat.js")
}

func TestBadPatternsAreRefused(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, pattern := range []string{"", "[a", "**/*.py", "missing"} {
		if _, err := NewFiles([]string{pattern}, nil, nil, "data"); err == nil || !strings.Contains(err.Error(), "--watch") {
			t.Errorf("--watch %q: got %v", pattern, err)
		}
		if _, err := NewFiles(nil, []string{pattern}, nil, "data"); (err == nil) != (pattern == "missing") {
			t.Errorf("--ignore %q: got %v", pattern, err)
		}
	}
}
