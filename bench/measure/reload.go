//go:build unix

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// Each program has a stored class and a class with save and load. Both count their calls, and answer with the version of their
// code and the count. The program also binds a port, as a web backend does.
const (
	reloadedPython = `
import socket
from pathlib import Path

import limpet
from pydantic import BaseModel

app, file, server = limpet.App(), Path("count.json"), socket.create_server(("127.0.0.1", PORT))

class Count(BaseModel):
    calls: int = 0

@app.stateful()
class Kept(limpet.Stored[Count]):
    async def count(self) -> list[int]:
        self.state.calls += 1
        return [VERSION, self.state.calls]

@app.stateful(saves="on_leave")
class Saved(limpet.Stateful):
    async def load(self) -> None:
        self.calls = int(file.read_text()) if file.exists() else 0

    async def save(self) -> None:
        file.write_text(str(self.calls))

    async def count(self) -> list[int]:
        self.calls += 1
        return [VERSION, self.calls]

app.worker("reloaded").start()
`

	reloadedTypeScript = `
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { App, Stateful, Stored } from 'limpet';

class Kept extends Stored<{ calls: number }> {
  count() { return [VERSION, ++this.state.calls]; }
}

class Saved extends Stateful {
  calls = 0;
  async load() { this.calls = existsSync('count.json') ? Number(readFileSync('count.json', 'utf8')) : 0; }
  async save() { writeFileSync('count.json', String(this.calls)); }
  count() { return [VERSION, ++this.calls]; }
}

createServer().listen(PORT, '127.0.0.1');
const app = new App();
app.stateful(Kept, { state: { calls: 0 } });
app.stateful(Saved, { saves: 'onLeave' });
await app.worker('reloaded').start();
`
)

// reloadPatience limits the waits for the first start, and for each new version.
const reloadPatience = 2 * time.Minute

// project is a folder with a program that runs under `limpet dev`.
type project struct {
	launcher     []string
	file, source string

	dir      string
	basePort int
	calls    map[string]int // by class
}

// measureReload measures the time from saving a file to the first answer of the new code. It fails if a class loses its
// state, or if old code answers after new code.
func measureReload(ctx context.Context, args []string) error {
	flags := newFlags()
	names := choiceFlag(flags, "programs", "python", "typescript", "npx")
	saves := flags.Int("saves", 10, "number of saves for each program")
	basePort := flags.Int("base-port", 27077, "first port of the cluster")
	if err := parse(flags, args, "saves"); err != nil {
		return err
	}
	projects := map[string]project{
		"python":     {launcher: []string{testbed.Abs(testbed.Python)}, file: "worker.py", source: reloadedPython},
		"typescript": {launcher: []string{"node", "--import", "tsx"}, file: "worker.mts", source: reloadedTypeScript},
		"npx":        {launcher: []string{"npx", "--no", "tsx"}, file: "worker.mts", source: reloadedTypeScript},
	}
	table := testbed.NewTable(os.Stdout, "Program", "Median [minimum, maximum], s")
	for _, name := range *names {
		p := projects[name]
		p.basePort, p.calls = *basePort, map[string]int{}
		seconds := make([]float64, *saves)
		err := testbed.Run(ctx, func(ctx context.Context, site *testbed.Site) error {
			err := p.serve(ctx, site)
			for i := 0; i < len(seconds) && err == nil; i++ {
				seconds[i], err = p.measureSave(ctx, i+1)
			}
			return err
		})
		if err != nil {
			return err
		}
		p.launcher[0] = filepath.Base(p.launcher[0])
		table.Row(strings.Join(append(p.launcher, p.file), " "), testbed.Spread(seconds, 2))
	}
	return nil
}

// serve creates the folder, and starts `limpet dev` in it.
func (p *project) serve(ctx context.Context, site *testbed.Site) (err error) {
	// The folder is outside the repository, so that the program finds only its own packages and settings.
	if p.dir, err = os.MkdirTemp("", "limpet-reload-"); err != nil {
		return err
	}
	site.AtClose(func() { _ = os.RemoveAll(p.dir) })
	modules := filepath.Join(p.dir, "node_modules")
	if err = errors.Join(
		os.MkdirAll(modules+"/.bin", 0o700),
		os.Symlink(testbed.Abs("sdk/typescript"), modules+"/limpet"),
		os.Symlink(testbed.Abs("sdk/typescript/node_modules/tsx"), modules+"/tsx"),
		os.Symlink("../tsx/dist/cli.mjs", modules+"/.bin/tsx"),
		os.WriteFile(filepath.Join(p.dir, "package.json"), []byte("{}"), 0o600),
		p.save(0),
	); err != nil {
		return err
	}
	command := []string{"sh", "-c", `cd "$0" && exec "$@"`, p.dir, testbed.Program(), "dev", "--data-dir", devcluster.DefaultDir, "--base-port", strconv.Itoa(p.basePort), "--"}
	dev, err := site.Start("dev", p.env(), append(append(command, p.launcher...), p.file)...)
	if err != nil {
		return err
	}
	site.Require("dev", dev)
	site.AtClose(func() { _ = dev.Stop(syscall.SIGTERM, reloadPatience) })
	return testbed.Retry(ctx, reloadPatience, func() error {
		if log, _ := os.ReadFile(site.Log("dev")); !strings.Contains(string(log), "serves now") {
			return errors.New("the worker has not started")
		}
		return nil
	})
}

func (p *project) env() []string {
	return []string{"PYTHONPATH=" + testbed.Abs("sdk/python"), "XDG_CONFIG_HOME=" + filepath.Join(p.dir, ".config"), "LIMPET_BIN=" + testbed.Program()}
}

func (p *project) save(version int) error {
	port := p.basePort + 50 // not an ephemeral port, which another socket could get between two versions
	source := strings.NewReplacer("VERSION", strconv.Itoa(version), "PORT", strconv.Itoa(port)).Replace(p.source)
	return os.WriteFile(filepath.Join(p.dir, p.file), []byte(source), 0o600)
}

// measureSave returns the seconds from the save of a version to its first answer.
func (p *project) measureSave(ctx context.Context, version int) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, reloadPatience)
	defer cancel()
	began := time.Now()
	err := p.save(version)
	for answered := -1; answered != version && err == nil; {
		answered, err = p.call(ctx, "saved")
	}
	if err != nil {
		return 0, fmt.Errorf("version %d has not answered: %w", version, err)
	}
	seconds := time.Since(began).Seconds()
	answered, err := p.call(ctx, "kept")
	if err == nil && answered != version {
		return 0, fmt.Errorf("old code has answered after version %d", version)
	}
	return seconds, err
}

// call calls a class, checks its count, and returns the version that has answered.
func (p *project) call(ctx context.Context, class string) (int, error) {
	cmd := exec.CommandContext(ctx, testbed.Program(), "call", class+"/key", "count")
	cmd.Dir, cmd.Env = p.dir, append(os.Environ(), p.env()...)
	out, err := testbed.Output(cmd)
	if err != nil {
		return 0, err
	}
	var answer [2]int
	if err = json.Unmarshal([]byte(out), &answer); err != nil {
		return 0, err
	}
	version, count := answer[0], answer[1]
	if p.calls[class]++; count != p.calls[class] {
		return 0, fmt.Errorf("the class %s has counted %d of %d calls", class, count, p.calls[class])
	}
	return version, nil
}
