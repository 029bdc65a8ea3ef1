package reload

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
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
		node_modules/a/a.js lib/__pycache__/a.py data/a.py work/disk-id work/home/key/folder/a.py`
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
	write(t, "__pycache__/chat.cpython-312.pyc") // the old version was still importing the file
	w.beginStart()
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

func wantNamed(t *testing.T, said *[]string, path string, times int) {
	t.Helper()
	if got := strings.Count(filepath.ToSlash(strings.Join(*said, " ")), " "+path); got != times {
		t.Errorf("got the messages %q, want %d about %s", *said, times, path)
	}
}

func TestEachSourceIsWatchedOrNamed(t *testing.T) {
	watched := []string{"build/steps.py", "app/build/a.js", "app/dist/deep/a.py", "app/vendor/a.go", "app/venv/a.py", "linked/a.py"}
	named := []string{"dist/a.js", "web/build/a.js", "vendor/lib/a.go", ".tools/a.py", "prompt.md", ".env.test", "../program/helper.py", "../library/a.py"}
	t.Chdir(t.TempDir())
	write(t, "project/web/package.json", "project/dist/a.d.ts", "shared/a.py", "program/main.py")
	t.Chdir("project")
	t.Setenv("PYTHONPATH", "../library")
	must(t, os.Symlink("../shared", "linked"))
	must(t, os.Symlink(".", "circle"))
	write(t, append(watched, named...)...)
	w, said := watch(t, ".", "", "python ../program/main.py")
	for range 2 {
		for _, path := range watched {
			write(t, path)
			wantChanges(t, w, path)
		}
		for _, path := range named {
			write(t, path)
			wantChanges(t, w, "")
			wantNamed(t, said, path, 1)
		}
	}
}

// project is a watched folder in virtual time, whose program serves.
type project struct {
	*watcher

	t    *testing.T
	said *[]string
}

func testProject(t *testing.T, test func(p project)) {
	t.Helper()
	t.Chdir(t.TempDir())
	write(t, "chat.py", "old.py")
	synctest.Test(t, func(t *testing.T) {
		w, said := watch(t, ".", "", "python chat.py")
		p := project{w, t, said}
		p.restart()
		p.serve()
		test(p)
	})
}

func (p project) save(path string, content any) {
	must(p.t, os.WriteFile(path, fmt.Append(nil, content), 0o600))
	must(p.t, os.Chtimes(path, time.Now(), time.Now()))
}

func (p project) restart() {
	p.calls.beginStop()
	p.calls.endVersion()
	time.Sleep(quietTime)
	p.beginStart()
}

func (p project) serve() {
	p.endStart()
	time.Sleep(time.Second)
}

// play scans for 400 ticks, and restarts the program like Run. A start takes startTicks. step gets the tick, and the age of
// the version in ticks. play returns the content of chat.py at the last start.
func (p project) play(startTicks int, step func(tick, age int)) (served string) {
	for tick, age := 0, startTicks; tick < 400; tick, age = tick+1, age+1 {
		if age == startTicks {
			p.endStart()
		}
		time.Sleep(minScanPause)
		if step(tick, age); len(p.changes()) > 0 {
			p.restart()
			text, _ := os.ReadFile("chat.py")
			served, age = string(text), 0
		}
	}
	return served
}

func TestLastAutomaticSaveIsServed(t *testing.T) {
	for _, c := range []struct{ saves, pause, start int }{{4, 12, 15}, {6, 12, 15}, {20, 12, 15}, {9, 3, 50}, {7, 40, 50}} {
		testProject(t, func(p project) {
			served := p.play(c.start, func(tick, _ int) {
				if tick%c.pause == 0 && tick/c.pause < c.saves {
					p.save("chat.py", tick/c.pause+1)
				}
			})
			if served != fmt.Sprint(c.saves) {
				t.Errorf("%+v: the save %s serves", c, served)
			}
		})
	}
}

func TestSourceThatEachStartWritesCausesNoLoop(t *testing.T) {
	for differences, wantStarts := range []int{2, maxOwnWrites} {
		testProject(t, func(p project) {
			p.save("chat.ts", "")
			p.play(10, func(tick, age int) {
				if age == 5 {
					p.save("chat.js", tick*differences)
				}
			})
			if got := p.startCount - 1; got != wantStarts {
				t.Errorf("got %d starts, want %d", got, wantStarts)
			}
			wantNamed(p.t, p.said, "chat.js,", differences)
			p.save("chat.js", "by the user")
			wantChanges(p.t, p.watcher, "chat.js")
		})
	}
}

func TestCallThatWritesASourceEnds(t *testing.T) {
	for name, wantAttempts := range map[string]int{"new.py": 1, "new-TICK.py": 1, "old.py": 2, "chat.py": 1 + maxEditInterruptions} {
		testProject(t, func(p project) {
			attempts, hasEnded := 0, false
			p.play(5, func(tick, age int) {
				switch {
				case hasEnded:
				case age == 6:
					attempts++
					p.calls.record("call", true)
				case age == 10 || age == 20:
					p.save(strings.ReplaceAll(name, "TICK", fmt.Sprint(tick)), tick)
				case age == 200:
					hasEnded = true
					p.calls.record("call", false)
				}
			})
			if !hasEnded || attempts != wantAttempts || len(*p.said) == 0 {
				t.Errorf("%s: the call has ended: %t, after %d attempts, with the messages %q", name, hasEnded, attempts, *p.said)
			}
			if wantAttempts > 1 && p.startCount != attempts+1 {
				t.Errorf("%s: the postponed restart is missing", name)
			}
		})
	}
}

func TestFileFromTheTimeOfACallIsWatchedOnceTheUserUsesIt(t *testing.T) {
	testProject(t, func(p project) {
		saveInCall := func(path, content, want string) {
			p.calls.record("call", true)
			p.save(path, content)
			p.calls.record("call", false)
			time.Sleep(minScanPause)
			wantChanges(p.t, p.watcher, want)
		}
		saveInCall("tools.py", "1", "")
		saveInCall("solution.py", "1", "")
		saveInCall("chat.py", "from tools import run\nrun('solution.py')", "chat.py")
		saveInCall("tools.py", "2", "tools.py")
		saveInCall("solution.py", "2", "")
		must(p.t, os.Mkdir("mail", 0o700))
		saveInCall("mail/__init__.py", "1", "")
		saveInCall("chat.py", "import mail", "chat.py")
		saveInCall("mail/__init__.py", "2", "mail/__init__.py")
		wantNamed(p.t, p.said, "solution.py", 1)
		p.restart()
		p.serve()
		saveInCall("solution.py", "ignored by the next version", "")
		wantNamed(p.t, p.said, "solution.py", 2)
		p.save("solution.py", "3")
		wantChanges(p.t, p.watcher, "solution.py")
	})
}

func TestChangeWithTheSameTimeAndSizeCounts(t *testing.T) {
	testProject(t, func(p project) {
		p.save("backup", 3)
		for version := range 2 {
			p.save("chat.py", version)
			wantChanges(p.t, p.watcher, "chat.py")
		}
		time.Sleep(time.Hour)
		wantChanges(p.t, p.watcher, "")
		must(p.t, os.Rename("backup", "chat.py"))
		wantChanges(p.t, p.watcher, "chat.py")
	})
}

func TestProblemIsPrintedOnceWhileItLasts(t *testing.T) {
	var out strings.Builder
	r := &reloader{Config: Config{Messages: &out}}
	for _, problems := range [][]string{{"cart"}, {"cart", "chat"}, {"chat"}, {"cart", "chat"}} {
		r.FindProblems = func(context.Context) []string { return problems }
		r.printNewProblems(t.Context())
	}
	if got := out.String(); strings.Count(got, "cart") != 2 || strings.Count(got, "chat") != 1 {
		t.Errorf("got the output %q", got)
	}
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
